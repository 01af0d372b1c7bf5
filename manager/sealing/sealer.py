"""Encrypt (seal) a manager's files, with per-file keys derived from its data encryption key (DEK).

Every file has a random salt and a separate key, so that no nonce is reused under one key, whatever a crash or a
restored backup did to counters. Frames use AES-256-GCM, and their position is authenticated (the caller's header is the
additional data), so they cannot be moved, swapped between files or removed from the middle. keys.py stores the data
keys.

The data key can be rotated while the manager runs. New files use the newest key. A file's salt begins with the
fingerprint of its data key, and an older key is kept as long as such a file exists; dropping it sooner would leave an
unreadable journal.
"""

import threading
from collections.abc import Callable, Iterable, Sequence
from weakref import ref

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, hmac
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from pyswarm.common.entropy import Entropy
from pyswarm.proto.errors import Internal

SALT_BYTES = 32
TAG_BYTES = 16
NONCE_BYTES = 12
DATA_KEY_BYTES = 32
FINGERPRINT_BYTES = 4


class SealBroken(Internal):
    """A frame cannot be decrypted: it was altered, is incomplete, or was sealed under another key."""

    remedy = "Remove this manager's state and let it join again, or restore a backup together with its keys."


class FileSealer:
    """Seals the numbered frames of one file. A number must never be sealed twice for one file."""

    def __init__(self, key: bytes, fingerprint: bytes) -> None:
        self._aead = AESGCM(key)
        self.fingerprint = fingerprint
        """The fingerprint of the data key that `key` was derived from."""

    def seal(self, number: int, plain: bytes, header: bytes) -> bytes:
        """Encrypt `plain` as frame `number`, which adds 16 bytes. `header` is authenticated but not included."""
        return self._aead.encrypt(number.to_bytes(NONCE_BYTES, "big"), plain, header)

    def open(self, number: int, sealed: bytes, header: bytes) -> bytes:
        """Decrypt frame `number`. Raises SealBroken unless it was sealed with this number and header."""
        try:
            return self._aead.decrypt(number.to_bytes(NONCE_BYTES, "big"), sealed, header)
        except InvalidTag as error:
            raise SealBroken(f"failed to decrypt frame {number}") from error


class KeysUnchanged(OSError):
    """New keys could not be written; the previous ones are still on disk."""


class Sealer:
    """Holds the data keys in memory and never reveals them. Thread-safe: the key list is replaced as a whole."""

    def __init__(self, *data_keys: bytes, save: Callable[[Sequence[bytes]], None] = lambda _: None) -> None:
        """`data_keys` are oldest first; `save` returns once it has written them to disk."""
        assert data_keys, "a manager has a data key"
        assert all(len(key) == DATA_KEY_BYTES for key in data_keys), "a data key has 256 bits"
        self._keys = data_keys
        self._save = save
        self._by_fingerprint = {_fingerprint(key): key for key in data_keys}
        self._live: list[ref[FileSealer]] = []
        """The sealers of files that may still be open for writing or reading."""
        self._lock = threading.Lock()

    @property
    def fingerprint(self) -> bytes:
        """The fingerprint of the data key that new files are sealed under."""
        return _fingerprint(self._keys[-1])

    @property
    def key_count(self) -> int:
        return len(self._keys)

    def new_salt(self, entropy: Entropy) -> bytes:
        """Return a new file's salt: the newest data key's fingerprint, followed by random bytes."""
        return self.fingerprint + entropy.bytes(SALT_BYTES - FINGERPRINT_BYTES)

    def for_file(self, kind: bytes, salt: bytes) -> FileSealer:
        """Return a file's sealer. `kind` separates keys by file type. Raises SealBroken if its data key is gone."""
        assert len(salt) == SALT_BYTES, "a file's salt has 256 bits"
        fingerprint = salt[:FINGERPRINT_BYTES]
        data_key = self._by_fingerprint.get(fingerprint)
        if data_key is None:
            raise SealBroken(f"sealed under the data key {fingerprint.hex()}, which this manager does not have")
        file_sealer = FileSealer(_mac(data_key, len(kind).to_bytes(1, "big") + kind + salt), fingerprint)
        with self._lock:
            self._live = [*(live for live in self._live if live() is not None), ref(file_sealer)]
        return file_sealer

    def rotate(self, entropy: Entropy) -> None:
        """Seal new files under a new data key. Blocks until the key is on disk, before its first use."""
        self._replace_keys((*self._keys, entropy.bytes(DATA_KEY_BYTES)))

    def forget_unused(self, salts: Callable[[], Iterable[bytes]]) -> None:
        """Drop the older keys that are needed neither by an open file nor by a file whose salt `salts` returns.

        Blocking. Keeping an old key too long is harmless, but dropping one that is still needed loses data.
        """
        # Check open files first, then the disk: a file that is finished in between is found on disk.
        with self._lock:
            needed = {sealer.fingerprint for live in self._live if (sealer := live()) is not None}
        needed.update(salt[:FINGERPRINT_BYTES] for salt in salts())
        older = [key for key in self._keys[:-1] if _fingerprint(key) in needed]
        if len(older) < len(self._keys) - 1:
            self._replace_keys((*older, self._keys[-1]))

    def _replace_keys(self, keys: tuple[bytes, ...]) -> None:
        self._save(keys)
        self._by_fingerprint = {_fingerprint(key): key for key in keys}
        self._keys = keys

    def __repr__(self) -> str:
        return "Sealer(…)"


def _fingerprint(data_key: bytes) -> bytes:
    return _mac(data_key, b"fingerprint")[:FINGERPRINT_BYTES]


def _mac(data_key: bytes, message: bytes) -> bytes:
    mac = hmac.HMAC(data_key, hashes.SHA256())
    mac.update(message)
    return mac.finalize()
