"""Unpack a tar archive from another node, which is not trusted, without ever writing outside the target.

The archive is extracted into a new directory, and moved into place once it is complete. Every entry must be under the
requested name and in a directory that this archive has created, and is created exclusively. So no path leads through a
symbolic link, whether it comes from the archive or was there before. `tarfile`'s own filters need Python 3.11.4.
"""

import os
import posixpath
import re
import stat
import sys
import tarfile
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Final

from pyswarm.cli import notices
from pyswarm.common.sudo import sudo_command
from pyswarm.common.tar_stream import TarReader
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument

DEPTH_MAX: Final = 300
"""Deeper than any archive from a runtime, and shallow enough for the recursion that merges directories."""
_BUFFER_BYTES: Final = 256 * 1024
_PERMISSION_BITS: Final = 0o777
"""Excludes setuid and setgid, which would let a container's programs run with the local user's rights."""
_WINDOWS_DEVICE: Final = re.compile(r"(?:CON|CONIN\$|CONOUT\$|PRN|AUX|NUL|(?:COM|LPT)[1-9¹²³]) *(?:\.|\Z)", re.I)

Parts = tuple[str, ...]


async def unpack_untrusted(archive: AsyncIterator[bytes], source: str, directory: Path, *, keeps_owners: bool) -> None:
    """Unpack the archive of the container's path `source` in `directory`. Raises InvalidArgument, OSError."""
    name = posixpath.basename(source.rstrip("/")) or "."
    if keeps_owners and (sys.platform == "win32" or os.geteuid() != 0):
        raise FailedPrecondition(
            "only root can preserve the owners of files", remedy=f"Remove --archive, or use `{sudo_command('...')}`."
        )
    with TemporaryDirectory(dir=directory, prefix=".pyswarm-cp-") as temporary:
        staging = Path(temporary)
        extractor = _Extractor(staging, name, keeps_owners=keeps_owners)
        await _extract_in_thread(archive, extractor)
        for staged, destination in list(_plan_moves(staging, directory)):
            if staged.is_dir() and destination.is_symlink():
                destination.unlink()
            staged.replace(destination)
    extractor.finish_directories(directory)
    notices.warn_each(extractor.warnings)


def entry_parts(path: str, name: str, *, is_windows: bool) -> Parts:
    """Split an entry's path, which must be `name` or below it (any path, for `.`). Raises InvalidArgument."""
    parts = tuple(part for part in path.split("/") if part not in ("", "."))
    if path.startswith("/") or ".." in parts or (name != "." and parts[:1] != (name,)):
        raise _unsafe_entry(path, "is outside the requested path")
    if len(parts) > DEPTH_MAX:
        raise _unsafe_entry(path, f"is nested more than {DEPTH_MAX} deep")
    if "\0" in path or (is_windows and any(map(_is_special_on_windows, parts))):
        raise _unsafe_entry(path, "is not a valid file name on this system")
    return parts


def _is_special_on_windows(part: str) -> bool:
    """Whether the name has a separator, drive or stream, would be trimmed (like `.. `), or is a device such as NUL."""
    return "\\" in part or ":" in part or part.endswith((" ", ".")) or bool(_WINDOWS_DEVICE.match(part))


async def _extract_in_thread(archive: AsyncIterator[bytes], extractor: "_Extractor") -> None:
    """`TarReader` reads synchronously, so feed it through a pipe. An error of `archive` is reported first."""
    read_end, write_end = os.pipe()

    def extract() -> None:
        with open(read_end, "rb") as pipe:
            extractor.extract(pipe)
            while pipe.read(_BUFFER_BYTES):  # padding
                pass

    with ThreadPoolExecutor(1) as threads:
        future = threads.submit(extract)
        try:
            async for chunk in archive:
                if not _write_to_thread(write_end, chunk):
                    break
        finally:
            os.close(write_end)
    future.result()


def _write_to_thread(descriptor: int, data: bytes) -> bool:
    """Return False if the thread has failed and closed its end. Blocking is safe: no other task is running."""
    try:
        while data:
            data = data[os.write(descriptor, data) :]
    except OSError:  # not only BrokenPipeError: Windows reports EINVAL
        return False
    return True


class _Extractor:
    """Extracts into an empty directory. Directories stay private and writable until `finish_directories`."""

    def __init__(self, staging: Path, name: str, *, keeps_owners: bool) -> None:
        self._staging = staging
        self._name = name
        self._keeps_owners = keeps_owners
        self._directories: dict[Parts, tarfile.TarInfo] = {}
        self._files: set[Parts] = set()
        self.warnings: list[str] = []

    def extract(self, file: IO[bytes]) -> None:
        try:
            archive = TarReader(file, requires_end_marker=True)
            for entry in archive:
                self._extract_entry(archive, entry)
        except (tarfile.TarError, ValueError, OverflowError) as error:
            raise InvalidArgument(
                f"the task's archive is damaged: {error}", remedy="Nothing was copied. Try again."
            ) from error

    def finish_directories(self, directory: Path) -> None:
        """Set the modes and times of the directories, which are now in `directory`. Children go first."""
        for parts, entry in reversed(self._directories.items()):
            self._set_attributes(directory.joinpath(*parts), entry)

    def _extract_entry(self, archive: TarReader, entry: tarfile.TarInfo) -> None:
        parts = self._parts(entry.name)
        if not parts and entry.isdir():
            return  # `.` is the target itself, which keeps its attributes
        if not parts or (len(parts) > 1 and parts[:-1] not in self._directories):
            raise _unsafe_entry(entry.name, "is not in a directory of the archive")
        if not 0 <= entry.mtime < 2**33:
            entry.mtime = 0  # not every system can set it
        try:
            self._create(archive, entry, parts)
        except FileExistsError:
            raise _unsafe_entry(entry.name, "has the same name as an earlier one") from None

    def _create(self, archive: TarReader, entry: tarfile.TarInfo, parts: Parts) -> None:
        path = self._staging.joinpath(*parts)
        if os.path.lexists(path):  # Windows would follow a dangling link even to create a file exclusively
            raise FileExistsError
        if entry.isdir():
            path.mkdir(0o700)
            self._directories[parts] = entry
        elif entry.isreg():
            with path.open("xb") as output:
                output.writelines(archive.content(entry))
            self._files.add(parts)
            self._set_attributes(path, entry)
        elif entry.islnk():
            if (original := self._parts(entry.linkname)) not in self._files:
                raise _unsafe_entry(entry.name, "is a hard link to something other than a file of the archive")
            os.link(self._staging.joinpath(*original), path)
        elif entry.issym() and sys.platform != "win32":
            path.symlink_to(entry.linkname)
            self._set_owner(path, entry)
        else:
            kind = "symbolic link" if entry.issym() else "special file"
            self.warnings.append(f"skipped the {kind} {entry.name}")

    def _parts(self, path: str) -> Parts:
        return entry_parts(path, self._name, is_windows=sys.platform == "win32")

    def _set_attributes(self, path: Path, entry: tarfile.TarInfo) -> None:
        self._set_owner(path, entry)
        os.utime(path, (entry.mtime, entry.mtime))
        path.chmod(entry.mode & _PERMISSION_BITS)

    def _set_owner(self, path: Path, entry: tarfile.TarInfo) -> None:
        if self._keeps_owners and sys.platform != "win32":
            os.lchown(path, entry.uid, entry.gid)


def _plan_moves(staging: Path, directory: Path) -> Iterator[tuple[Path, Path]]:
    """Yield the renames that merge `staging` into `directory`. An existing link is replaced, never followed."""
    for staged in staging.iterdir():
        destination = directory / staged.name
        is_directory = stat.S_ISDIR(staged.lstat().st_mode)
        if not os.path.lexists(destination) or destination.is_symlink():
            yield staged, destination
        elif is_directory != destination.is_dir():
            kinds = "a directory to the file" if is_directory else "a file over the directory"
            raise InvalidArgument(
                f"cannot copy {kinds} {destination}", remedy="Nothing was copied. Remove it, or choose another target."
            )
        elif is_directory:
            yield from _plan_moves(staged, destination)
        else:
            yield staged, destination


def _unsafe_entry(path: str, reason: str) -> InvalidArgument:
    return InvalidArgument(
        f'refusing to unpack the task\'s archive: the entry "{path}" {reason}',
        remedy="Nothing was copied. With - as the target, `cp` writes the archive itself to standard output.",
    )
