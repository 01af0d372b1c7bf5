"""Write the cluster state to an encrypted file, and read or create the key of such a backup."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.input_files import decode_token, read_bytes
from pyswarm.common.atomic_file import sync_directory
from pyswarm.common.backup.backup_file import KEY_PREFIX, BackupWriter, new_key, parse_key
from pyswarm.common.backup.metadata import BackupMetadata
from pyswarm.proto.errors import InvalidArgument

SMALL_FILE_BYTES_MAX = 64 * 1024
"""The size limit for key files and credentials files."""


def prepare_backup(file: str, key_file: str | None) -> tuple[Path, str]:
    """Return the file to write and its key. Without a `key_file` the key is new, and the caller must show it."""
    # The file is replaced: follow symbolic links, and never replace a device or the key file.
    path = Path(file).resolve()
    if file == "-" or (path.exists() and not path.is_file()):
        raise InvalidArgument(f"{file} is not a regular file", remedy="Specify the path of the backup file.")
    if key_file is not None and path == Path(key_file).resolve():
        raise InvalidArgument(
            f"{file} is the key file and would be overwritten", remedy="Specify a different path for the backup."
        )
    key = new_key() if key_file is None else load_or_create_key(Path(key_file).absolute())
    return path, key


async def write_backup(
    client: ControlClient, path: Path, key: str, show_key: Callable[[], None] = lambda: None
) -> tuple[int, BackupMetadata]:
    """Return the file's size. The key is shown before an older backup is replaced, so a usable one always exists."""
    stream = client.backup()
    metadata = await anext(stream)
    assert isinstance(metadata, BackupMetadata), "the metadata comes first"

    writer = await asyncio.to_thread(BackupWriter, path, parse_key(key), metadata)
    try:
        async for chunk in stream:
            assert isinstance(chunk, bytes), "the metadata comes once"
            await asyncio.to_thread(writer.add, chunk)
        show_key()
        return await asyncio.to_thread(writer.finish), metadata
    except BaseException:
        writer.abort()
        raise


def load_or_create_key(path: Path) -> str:
    """Return the key in a file. A new key is created if needed, and synced to disk before it is used."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        return read_key(path)
    key = new_key()
    try:
        with os.fdopen(descriptor, "w") as file:
            file.write(key + "\n")
            file.flush()
            os.fsync(file.fileno())
    except BaseException:
        path.unlink()  # on a full disk, an empty file would be taken for the key the next time
        raise
    sync_directory(path.parent)
    return key


def read_key(path: Path) -> str:
    return canonical_key(decode_token(read_bytes(str(path), max_bytes=SMALL_FILE_BYTES_MAX)), source=str(path))


def canonical_key(text: str, *, source: str) -> str:
    """Return the key in the exact form that `new_key` produces. Raises InvalidArgument.

    `parse_key` ignores case, but the passwords of a target's repositories are derived from the key's text.
    """
    try:
        parse_key(text)
    except InvalidArgument as error:
        cause = "is empty" if not text.strip() else "must be one line with the whole key and nothing else"
        raise InvalidArgument(f"{error.message}: {source} {cause}", remedy=error.remedy) from None
    return KEY_PREFIX + text.strip().removeprefix(KEY_PREFIX).rstrip("=").lower()
