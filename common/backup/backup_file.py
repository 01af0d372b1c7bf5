"""The cluster backup file format, encrypted with a key that only the operator has.

    file  = magic, version, salt, frame*
    frame = length, AES-256-GCM(kind byte, content): metadata, chunks of the store, and an end frame that counts them

Each file's key is derived from the operator's key and the file's salt, so one key can encrypt many backups. Frames are
numbered and authenticated with the preamble, so a truncated, spliced or altered file is rejected.
"""

import base64
import contextlib
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, hmac
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from pyswarm.common.atomic_file import sync_directory
from pyswarm.common.backup.metadata import BackupMetadata
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.proto.errors import InvalidArgument

KEY_PREFIX: Final = "PYSWARM-BACKUP-1-"
KEY_BYTES: Final = 32
FRAME_BYTES_MAX: Final = 1024 * 1024
_MAGIC: Final = b"PYSWARMB"
_VERSION: Final = 1
_SALT_BYTES: Final = 32
_PREAMBLE: Final = struct.Struct(f">8sI{_SALT_BYTES}s")
_LENGTH_BYTES: Final = 4
_NONCE_BYTES: Final = 12
_METADATA, _CHUNK, _END = b"F", b"P", b"E"


class BackupUnreadable(InvalidArgument):
    """The file is not a backup, is damaged, or was encrypted with another key."""

    remedy = "Use a complete file written by `pyswarm backup`, and the key that it was made with."


def new_key(entropy: Entropy = SYSTEM_ENTROPY) -> str:
    """Return a fresh key as text."""
    return KEY_PREFIX + base64.b32encode(entropy.bytes(KEY_BYTES)).decode().rstrip("=").lower()


def parse_key(text: str) -> bytes:
    """Return the bytes of a key. Raises InvalidArgument."""
    stripped = text.strip()
    encoded = stripped.removeprefix(KEY_PREFIX).upper()
    try:
        key = base64.b32decode(encoded + "=" * (-len(encoded) % 8))
    except ValueError:
        key = b""
    if not stripped.startswith(KEY_PREFIX) or len(key) != KEY_BYTES:
        raise InvalidArgument("invalid backup key", remedy=f"A key begins with {KEY_PREFIX}.")
    return key


class BackupWriter:
    """Writes a backup to a temporary file, which `finish` syncs and renames, and `abort` removes."""

    def __init__(self, path: Path, key: bytes, metadata: BackupMetadata, entropy: Entropy = SYSTEM_ENTROPY) -> None:
        """Raises OSError."""
        self._path = path
        # A random name, so that two concurrent backups to one path do not write into the same file.
        self._temporary = path.with_name(f"{path.name}.{entropy.bytes(4).hex()}.part")
        salt = entropy.bytes(_SALT_BYTES)
        self._preamble = _PREAMBLE.pack(_MAGIC, _VERSION, salt)
        self._aead = _aead(key, salt)
        self._number = 0
        descriptor = os.open(self._temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        self._file: BinaryIO = os.fdopen(descriptor, "wb")
        self._file.write(self._preamble)
        self._write_frame(_METADATA + msgspec.msgpack.encode(metadata))

    def add(self, chunk: bytes) -> None:
        """Write a chunk of the store. Raises OSError."""
        self._write_frame(_CHUNK + chunk)

    def finish(self) -> int:
        """Sync the backup and rename it into place; return its size in bytes. Raises OSError."""
        self._write_frame(_END + self._number.to_bytes(8, "big"))
        self._file.flush()
        os.fsync(self._file.fileno())
        size = self._file.tell()
        self._file.close()
        self._temporary.replace(self._path)
        sync_directory(self._path.parent)
        return size

    def abort(self) -> None:
        with contextlib.suppress(OSError):  # on a full disk, flushing the buffer fails again
            self._file.close()
        self._temporary.unlink(missing_ok=True)

    def _write_frame(self, frame: bytes) -> None:
        assert len(frame) <= FRAME_BYTES_MAX, "the frame exceeds FRAME_BYTES_MAX"
        sealed = self._aead.encrypt(self._number.to_bytes(_NONCE_BYTES, "big"), frame, self._preamble)
        self._file.write(len(sealed).to_bytes(_LENGTH_BYTES, "big") + sealed)
        self._number += 1


class BackupReader:
    """Reads one backup. Use it as a context manager."""

    def __init__(self, path: Path, key: bytes) -> None:
        """Raises OSError, and BackupUnreadable if the file is not a backup or the key is wrong."""
        self._path = path
        self._file: BinaryIO = path.open("rb")
        try:
            self._preamble = self._file.read(_PREAMBLE.size)
            if len(self._preamble) < _PREAMBLE.size or not self._preamble.startswith(_MAGIC):
                raise BackupUnreadable(f"{path} is not a backup")
            _, version, salt = _PREAMBLE.unpack(self._preamble)
            if version != _VERSION:
                raise BackupUnreadable(f"{path} is a backup of format {version}, this version reads {_VERSION}")
            self._aead = _aead(key, salt)
            self._number = 0
            self.metadata = self._read_metadata()
        except BaseException:
            self._file.close()
            raise

    def chunks(self) -> Iterator[bytes]:
        """Yield the store's chunks. Raises BackupUnreadable at the first bad one, or if the end frame is missing."""
        while not (frame := self._read_frame()).startswith(_END):
            yield frame[1:]
        if frame[1:] != (self._number - 1).to_bytes(8, "big"):
            raise BackupUnreadable(f"{self._path} is damaged: its end frame has the wrong chunk count")

    def __enter__(self) -> "BackupReader":
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def _read_metadata(self) -> BackupMetadata:
        try:
            return msgspec.msgpack.decode(self._read_frame()[1:], type=BackupMetadata)
        except (BackupUnreadable, msgspec.DecodeError) as error:
            raise BackupUnreadable(f"{self._path} was encrypted with another key, or is damaged") from error

    def _read_frame(self) -> bytes:
        length = int.from_bytes(self._file.read(_LENGTH_BYTES), "big")
        if not 0 < length <= 2 * FRAME_BYTES_MAX:
            raise BackupUnreadable(f"{self._path} is truncated")
        sealed = self._file.read(length)
        if len(sealed) < length:
            raise BackupUnreadable(f"{self._path} is truncated")
        try:
            frame = self._aead.decrypt(self._number.to_bytes(_NONCE_BYTES, "big"), sealed, self._preamble)
        except InvalidTag as error:
            raise BackupUnreadable(f"{self._path} is damaged at frame {self._number}") from error
        self._number += 1
        return frame


def _aead(key: bytes, salt: bytes) -> AESGCM:
    mac = hmac.HMAC(key, hashes.SHA256())
    mac.update(b"pyswarm backup" + salt)
    return AESGCM(mac.finalize())
