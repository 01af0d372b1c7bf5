"""A manager's key file: its data encryption keys (DEK), and its certificate with the private key.

One file per manager, mode 0600, wrapped by a key encryption key (KEK) if there is one. A data key is created at the
first start; after a rotation, older ones stay until no file needs them (sealer.py).

Without a KEK, the keys are stored in plaintext next to the data, as in Swarm without autolock. They then protect only
discarded journal files and backups that omit `sealing/`. With a KEK, the disk alone reveals no data and grants no
manager access. The KEK comes from the cluster object (autolock.py). The file records that object's version, so that
replaying an older version from the journal never restores an older key.
"""

import hmac
import os
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Literal, TypeVar

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Meta, Struct, field
from msgspec.structs import replace

from pyswarm.common.atomic_file import sync_directory
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.common.pki.unlock_key import UNLOCK_KEY_BYTES
from pyswarm.common.rpc.tls import Certificates
from pyswarm.common.stored_paths import path_exists
from pyswarm.manager.sealing.sealer import DATA_KEY_BYTES, KeysUnchanged, Sealer
from pyswarm.proto.errors import Internal, Locked

T = TypeVar("T")

FILE = "dek.msgpack"
_NONCE_BYTES = 12
_AAD = b"pyswarm data key 1"
_CERTIFICATES_AAD = b"pyswarm manager certificate 1"


class KeyFileDamaged(Internal):
    remedy = "Restore `sealing/` from a backup of this manager, or remove its state and let it join again."


class Kek(Struct, frozen=True):
    """The key encryption key (32 bytes, or b"" without autolock), with the version of its cluster object."""

    key: bytes = b""
    version: int = 0

    def __repr__(self) -> str:
        return f"Kek(key={'…' if self.key else ''}, version={self.version})"

    def supersedes(self, other: "Kek") -> bool:
        """Whether this key must replace `other`: it is different, and newer."""
        return self.version > other.version and not hmac.compare_digest(self.key, other.key)


NO_KEK = Kek()


class _StoredCertificates(Struct, frozen=True):
    """`was_exposed` is set if the private key was ever on this disk in plaintext, so that it must be replaced."""

    certificates: Certificates
    was_exposed: bool = field(default=False, name="lay_open")


class _KeyFile(Struct, frozen=True):
    """The stored form of the key file.

    `key` is the concatenated data keys, oldest first. `own` is the manager's own certificates as an encoded
    `_StoredCertificates`, or b"". With a KEK, each is stored as nonce + AES-256-GCM ciphertext. `needs_rotation` means
    that the newest data key was once on this disk in plaintext.
    """

    format: Literal[1]
    wrapped: bool
    key: bytes
    kek_version: Annotated[int, Meta(ge=0)] = 0
    needs_rotation: bool = False
    own: bytes = b""


class _Keys(Struct, frozen=True):
    """The decrypted content of a key file. `own` holds this manager's certificates."""

    kek: Kek
    data_keys: tuple[bytes, ...]
    needs_rotation: bool = False
    own: _StoredCertificates | None = None

    def __repr__(self) -> str:
        return "_Keys(…)"


class KeyFile:
    """Holds a manager's keys and the KEK in memory, and keeps the file in sync with them. Thread-safe."""

    def __init__(self, file: Path, keys: _Keys, *, entropy: Entropy) -> None:
        """Call `open_key_file` or `create_key_file` instead of this constructor."""
        self._file = file
        self._keys = keys
        self._entropy = entropy
        # Data keys are rotated in the journal's thread, the other keys in other threads.
        self._write_lock = threading.Lock()
        self.sealer = Sealer(*keys.data_keys, save=self.save)

    @property
    def kek(self) -> Kek:
        return self._keys.kek

    @property
    def needs_rotation(self) -> bool:
        """Whether the data key should be rotated because it was once on this disk in plaintext."""
        return self._keys.needs_rotation

    @property
    def certificates(self) -> Certificates | None:
        """The manager's certificates; None in a file written before managers had separate certificates."""
        return self._keys.own.certificates if self._keys.own is not None else None

    @property
    def needs_renewal(self) -> bool:
        """Whether the certificate should be renewed because its key was once on this disk in plaintext."""
        return self._keys.own is not None and self._keys.own.was_exposed

    def save(self, data_keys: Sequence[bytes]) -> None:
        """Replace the data keys, wrapped as before. Blocks until they are on disk."""
        with self._write_lock:
            needs_rotation = self._keys.needs_rotation and data_keys[-1] == self._keys.data_keys[-1]
            self._store(replace(self._keys, data_keys=tuple(data_keys), needs_rotation=needs_rotation))

    def save_certificates(self, certificates: Certificates, *, was_exposed: bool = False) -> None:
        """Replace the certificate and its key, wrapped like the rest. Blocking, like `save`.

        Set `was_exposed` if the key is or was stored elsewhere on the disk in plaintext.
        """
        with self._write_lock:
            self._store(
                replace(self._keys, own=_StoredCertificates(certificates, was_exposed and bool(self._keys.kek.key)))
            )

    def save_bundle(self, bundle: bytes) -> None:
        """Replace the trusted roots and keep the certificate. Blocking, like `save`."""
        with self._write_lock:
            own = self._keys.own
            assert own is not None, "the roots are stored with a certificate"
            self._store(replace(self._keys, own=replace(own, certificates=own.certificates._replace(root=bundle))))

    def rewrap(self, kek: Kek) -> None:
        """Wrap the keys with another KEK, or none. Blocks until they are on disk.

        The flags that mark exposed keys for rotation are written atomically with them, so they survive a crash.
        """
        with self._write_lock:
            keys = self._keys
            was_plaintext = not keys.kek.key
            own = keys.own and replace(keys.own, was_exposed=bool(kek.key) and (keys.own.was_exposed or was_plaintext))
            needs_rotation = bool(kek.key) and (keys.needs_rotation or was_plaintext)
            self._store(replace(keys, kek=kek, needs_rotation=needs_rotation, own=own))

    def _store(self, keys: _Keys) -> None:
        self._write(_seal(keys, self._entropy))
        self._keys = keys

    def _write(self, stored: _KeyFile) -> None:
        self._file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        temporary_path = self._file.with_name(self._file.name + ".new")
        try:
            descriptor = os.open(temporary_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
            with os.fdopen(descriptor, "wb") as out:
                out.write(msgspec.msgpack.encode(stored))
                out.flush()
                os.fsync(out.fileno())
        except OSError as error:
            raise KeysUnchanged(*error.args) from error
        temporary_path.rename(self._file)
        sync_directory(self._file.parent)
        sync_directory(self._file.parent.parent)

    def __repr__(self) -> str:
        return "KeyFile(…)"


def create_key_file(
    directory: Path,
    *,
    kek: Kek = NO_KEK,
    certificates: Certificates | None = None,
    entropy: Entropy = SYSTEM_ENTROPY,
) -> KeyFile:
    """Create a new manager's keys in its `sealing/` directory, overwriting any left by an interrupted attempt."""
    own = _StoredCertificates(certificates) if certificates is not None else None
    keys = _Keys(kek, (entropy.bytes(DATA_KEY_BYTES),), own=own)
    key_file = KeyFile(directory / FILE, keys, entropy=entropy)
    key_file.save(keys.data_keys)
    return key_file


def open_key_file(directory: Path, *, unlock_keys: Sequence[bytes] = (), entropy: Entropy = SYSTEM_ENTROPY) -> KeyFile:
    """Load a manager's keys from its `sealing/` directory. Creates a data key if there is none.

    Raises:
        Locked: the stored keys are wrapped and none of `unlock_keys`, 32 bytes each, opens them.
        KeyFileDamaged: the file is corrupt.
    """
    if not has_key_file(directory):
        return create_key_file(directory, entropy=entropy)
    file = directory / FILE
    return KeyFile(file, _unseal(_decode(file.read_bytes(), _KeyFile), unlock_keys), entropy=entropy)


def open_sealer(directory: Path, *, unlock_keys: Sequence[bytes] = (), entropy: Entropy = SYSTEM_ENTROPY) -> Sealer:
    """Return the sealer of a manager that is not running. Raises the same errors as `open_key_file`."""
    return open_key_file(directory, unlock_keys=unlock_keys, entropy=entropy).sealer


def has_key_file(directory: Path) -> bool:
    return path_exists(directory / FILE)


def wrap(key: bytes, plain: bytes, aad: bytes, entropy: Entropy) -> bytes:
    """Return nonce + AES-256-GCM of `plain`; `aad` is authenticated with it."""
    assert len(key) == UNLOCK_KEY_BYTES, "a key-encryption key has 256 bits"
    nonce = entropy.bytes(_NONCE_BYTES)
    return nonce + AESGCM(key).encrypt(nonce, plain, aad)


def unwrap(keys: Sequence[bytes], wrapped: bytes, aad: bytes) -> tuple[bytes, bytes]:
    """Return the key in `keys` that decrypts `wrapped`, and the plaintext. Raises Locked if none does."""
    if not keys:
        raise Locked("this manager's state is locked")
    nonce, sealed = wrapped[:_NONCE_BYTES], wrapped[_NONCE_BYTES:]
    for key in keys:
        try:
            return key, AESGCM(key).decrypt(nonce, sealed, aad)
        except (InvalidTag, ValueError):
            continue
    raise Locked("the unlock key does not open this manager's state")


def _aad(kek_version: int, needs_rotation: bool) -> bytes:
    return _AAD + kek_version.to_bytes(8, "big") + bytes([needs_rotation])


def _decode(content: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(content, type=kind)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise KeyFileDamaged(f"the file with this manager's keys is damaged: {error}") from error


def _seal(keys: _Keys, entropy: Entropy) -> _KeyFile:
    kek, joined = keys.kek, b"".join(keys.data_keys)
    own = msgspec.msgpack.encode(keys.own) if keys.own is not None else b""
    if kek.key:
        joined = wrap(kek.key, joined, _aad(kek.version, keys.needs_rotation), entropy)
        own = own and wrap(kek.key, own, _CERTIFICATES_AAD, entropy)
    return _KeyFile(1, bool(kek.key), joined, kek.version, keys.needs_rotation, own)


def _unseal(stored: _KeyFile, unlock_keys: Sequence[bytes]) -> _Keys:
    """Return the file's content. Without autolock, its KEK has an empty key."""
    key, joined, own = b"", stored.key, stored.own
    if stored.wrapped:
        key, joined = unwrap(unlock_keys, stored.key, _aad(stored.kek_version, stored.needs_rotation))
        own = own and unwrap([key], own, _CERTIFICATES_AAD)[1]
    if not joined or len(joined) % DATA_KEY_BYTES:
        raise KeyFileDamaged(f"the stored data keys have {len(joined)} bytes, not a multiple of {DATA_KEY_BYTES}")
    return _Keys(
        Kek(key, stored.kek_version),
        tuple(joined[offset : offset + DATA_KEY_BYTES] for offset in range(0, len(joined), DATA_KEY_BYTES)),
        stored.needs_rotation,
        _decode(own, _StoredCertificates) if own else None,
    )
