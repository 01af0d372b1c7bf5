"""Docker's rules for the destination of `cp`, for a container on this node or a task on any node.

They depend on whether the target is a directory, a file or missing, and whether the source ends with `/.`. The runtime
reads and writes the container's files.
"""

import os
import posixpath
import stat
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import IO, NamedTuple, Protocol

from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.v1.runtime_pb2 import FileStat

_LINKS_MAX = 40


class Copy(NamedTuple):
    """A copy request. If `is_download`, `source` is a path in the container; otherwise `target` is."""

    container: str
    source: str
    target: str
    is_download: bool
    follows_link: bool
    keeps_owners: bool


class _Files(Protocol):
    """Access to a container's files: `ContainersClient` for this node, `TaskFiles` for a task on any node."""

    async def stat_file(self, container: str, path: str, /, *, follow: bool) -> FileStat | None: ...
    def read_files(self, container: str, path: str, /, *, follow: bool) -> AsyncIterator[bytes]: ...
    async def write_files(self, container: str, directory: str, archive: IO[bytes], /) -> None: ...


class _Unpack(Protocol):
    async def __call__(
        self, archive: AsyncIterator[bytes], source: str, directory: Path, *, keeps_owners: bool
    ) -> None: ...


class Copier:
    def __init__(
        self, client: _Files, container_id: str, unpack: _Unpack, *, stdin: IO[bytes], stdout: IO[bytes]
    ) -> None:
        """`stdin` and `stdout` are the archives that the path `-` stands for."""
        self._client = client
        self._id = container_id
        self._unpack = unpack
        self._stdin = stdin
        self._stdout = stdout

    async def copy(self, request: Copy) -> None:
        if request.is_download:
            await self.fetch(
                request.source, request.target, follow=request.follows_link, keeps_owners=request.keeps_owners
            )
        else:
            await self.send(request.source, request.target, follow=request.follows_link)

    async def fetch(self, source: str, target: str, *, follow: bool, keeps_owners: bool) -> None:
        """Copy out of the container: into the target if it is a directory, or else to the target's name."""
        archive = self._client.read_files(self._id, source, follow=follow)
        if target == "-":
            async for chunk in archive:
                self._stdout.write(chunk)
            return
        source_stat = await self._client.stat_file(self._id, source, follow=follow)
        if source_stat is None:
            raise NotFound(
                f"could not find the file {source} in container {self._id}", remedy="Check the path in the container."
            )
        is_directory = stat.S_ISDIR(source_stat.mode)
        name = posixpath.basename(source.rstrip("/"))
        name = "." if name in ("", "..") else name
        destination = Path(os.path.realpath(target))
        if is_directory and name == "." and destination.parent.is_dir() and not destination.exists():
            destination.mkdir()
        if destination.is_dir():
            await self._unpack(archive, source, destination, keeps_owners=keeps_owners)
            return
        _check_target(
            target,
            exists=destination.exists(),
            has_parent=destination.parent.is_dir(),
            source_is_directory=is_directory,
        )
        with TemporaryDirectory(dir=destination.parent, prefix=".pyswarm-cp-") as temporary:
            await self._unpack(archive, source, Path(temporary), keeps_owners=keeps_owners)
            (Path(temporary) / name).replace(destination)

    async def send(self, source: str, target: str, *, follow: bool) -> None:
        """Copy into the container: into the target if it is a directory, or else to the target's name.

        Files keep their numeric uid and gid. Docker does the same, contrary to its manual.
        """
        if source == "-":
            await self._client.write_files(self._id, target, self._stdin)
            return
        source_path = os.path.realpath(source) if follow else source
        is_directory = stat.S_ISDIR(os.lstat(source_path).st_mode)
        path, mode = await self._resolve_links(target)
        if mode is not None and stat.S_ISDIR(mode):
            directory = path
            name = "." if os.path.basename(source) == "." else os.path.basename(os.path.abspath(source)) or "."
        else:
            directory, name = posixpath.split(path.rstrip("/"))
            has_parent = await self._client.stat_file(self._id, directory, follow=True) is not None
            _check_target(target, exists=mode is not None, has_parent=has_parent, source_is_directory=is_directory)
        with TemporaryFile() as tar_file:
            with tarfile.open(fileobj=tar_file, mode="w") as archive:
                archive.add(source_path, arcname=name)
            tar_file.seek(0)
            await self._client.write_files(self._id, directory, tar_file)

    async def _resolve_links(self, path: str) -> tuple[str, int | None]:
        """Follow symbolic links; return the final path and its mode, or None if it does not exist."""
        for _ in range(_LINKS_MAX):
            file_stat = await self._client.stat_file(self._id, path, follow=False)
            if file_stat is None or not file_stat.link:
                return path, None if file_stat is None else file_stat.mode
            path = posixpath.join(posixpath.dirname(path.rstrip("/")), file_stat.link)
        raise InvalidArgument(
            f"too many levels of symbolic links at {path}", remedy="Specify the file that the link points to."
        )


def _check_target(target: str, *, exists: bool, has_parent: bool, source_is_directory: bool) -> None:
    """Reject a target that is not a directory and that the source cannot create or replace."""
    if exists and source_is_directory:
        raise InvalidArgument(
            f"cannot copy a directory to the file {target}", remedy="Specify a directory as the target."
        )
    if exists and target.endswith("/"):
        raise InvalidArgument(f"not a directory: {target}", remedy="Remove the trailing slash.")
    if not has_parent or (target.endswith("/") and not source_is_directory):
        missing = target if has_parent else posixpath.dirname(target.rstrip("/"))
        raise NotFound(f"no such directory: {missing}", remedy="Create it first.")
