"""`container cp`: copy files out of and into containers, running or not.

The kernel resolves every path with the container's root directory as its root, so no symlink can escape
(CVE-2018-15664). No program of the container is involved.
"""

import errno
import os
import posixpath
import stat
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, nullcontext
from functools import partial
from tempfile import TemporaryFile
from typing import IO

from pyswarm.agent_runtime.bundle import users
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.locks import ContainerLocks
from pyswarm.agent_runtime.container.mounts.root_view import view_of_files, view_of_process
from pyswarm.agent_runtime.container.prepare import Preparer
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.image.archive.save import rechunked
from pyswarm.agent_runtime.image.content import disk_error
from pyswarm.agent_runtime.image.layers.decompression import decompressed
from pyswarm.agent_runtime.image.layers.extract import CopyOptions, extract
from pyswarm.agent_runtime.image.layers.pack_files import pack
from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer
from pyswarm.agent_runtime.image.layers.tar_reader import entries, opened_tar
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.calls import close_all
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.files import rootfs_files
from pyswarm.agent_runtime.kernel.syscalls import openat2
from pyswarm.agent_runtime.kernel.user_namespace import NODE_IDS, IdRange
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume.mounted import MountedVolumes
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb

_CHUNK_BYTES = 1 << 18
_KERNEL_TREES = ("/proc", "/sys", "/dev")
"""Virtual file systems, whose content is not copied."""


class FileCopier:
    def __init__(self, locks: ContainerLocks, preparer: Preparer, volumes: MountedVolumes) -> None:
        self._volumes = volumes
        self._locks = locks
        self._preparer = preparer

    async def stat(self, request: pb.FileRequest) -> pb.FileStat:
        async with self._root(request.id) as (root, _):
            with _translate_errors(request.id, request.path):
                return await run_to_completion(partial(_stat, root, request))

    async def read(self, request: pb.FileRequest) -> AsyncGenerator[bytes]:
        """Yield a tar archive of a file or a directory tree. Raises NotFound, FailedPrecondition."""
        async with self._root(request.id) as (root, ids):
            chunks = rechunked(_tar_chunks(root, ids, request), _CHUNK_BYTES)
            with closing(chunks), _translate_errors(request.id, request.path):
                while chunk := await run_to_completion(partial(next, chunks, b"")):
                    yield chunk

    async def write(self, request: pb.WriteFilesRequest, chunks: AsyncIterator[bytes]) -> None:
        """Extract a tar (`request.data`, then `chunks`) into a directory of a container. The whole archive is received
        and checked before anything is written.

        Raises NotFound, InvalidArgument (not a tar, or it would replace a directory), FailedPrecondition,
        ResourceExhausted.
        """
        container_id, directory = request.id, request.path
        record = self._locks.record(container_id)
        with TemporaryFile(dir=self._preparer.state.root) as archive:
            try:
                await run_to_completion(partial(archive.write, request.data))
                async for chunk in chunks:
                    await run_to_completion(partial(archive.write, chunk))  # a disk write may block
                archive.seek(0)
            except OSError as error:
                raise disk_error(error, "the files", self._preparer.state.root) from error
            async with self._root(container_id, to_write=True) as (root, ids):
                layer = self._preparer.state.limited_layer(record)
                with _translate_errors(container_id, directory), layer.reporting_limit() if layer else nullcontext():
                    await run_to_completion(partial(_unpack, root, ids, record, request, archive))

    @asynccontextmanager
    async def _root(self, container_id: str, *, to_write: bool = False) -> AsyncIterator[tuple[int, IdRange]]:
        """Yield a container's root directory, and the IDs that its files have there.

        A stopped container stays locked meanwhile, which delays its removal.
        """
        descriptors: list[int] = []
        try:
            async with self._locks.locked(container_id) as entry:
                root = await _root_of_running(entry, descriptors)
                if root is None:
                    if entry.record.is_alive:
                        await entry.ended.wait()
                    async with self._view_of_files(entry, to_write=to_write) as root:
                        yield root, NODE_IDS
                    return
            yield root, entry.record.ids
        finally:
            await run_to_completion(partial(close_all, descriptors))

    @asynccontextmanager
    async def _view_of_files(self, entry: Entry, *, to_write: bool) -> AsyncIterator[int]:
        """Yield the root directory of a container without processes. It is unmounted before the lock is released,
        because the next start mounts the same layer.
        """
        record = entry.record
        self._preparer.check_volumes(record.config)
        await self._preparer.pool_mounts.link(record.config)
        descriptors: list[int] = []
        mounts_volumes = record.config.restartable and bool(self._volumes.volumes_to_mount(record.config.mounts))
        if mounts_volumes:
            if record.outcome is not None:
                await entry.cleaned.wait()
            await self._volumes.hold(record.id, record.config.mounts)
        view = partial(view_of_files, self._preparer, record, descriptors, to_write=to_write)
        layer = self._preparer.state.limited_layer(record)
        try:
            yield await run_to_completion(partial(layer.with_room, view) if layer else view)
        finally:
            await run_to_completion(partial(close_all, descriptors))
            if mounts_volumes:
                await self._volumes.release(record.id)


async def _root_of_running(entry: Entry, descriptors: list[int]) -> int | None:
    """Return the root directory of a running or held container, or None if it has no process."""
    pidfd = entry.pidfd if entry.held is None else entry.held.pidfd
    if pidfd is None:
        return None
    descriptors.append(os.dup(pidfd))  # the original is closed when the container exits
    try:
        return await run_to_completion(partial(view_of_process, descriptors[0], descriptors))
    except ProcessLookupError:
        return None


@contextmanager
def _translate_errors(container_id: str, path: str) -> Iterator[None]:
    """Translate file system errors into errors that the caller can act on."""
    try:
        yield
    except BadLayer as error:
        message = f"cannot copy to {path}: {error.message}"
        raise InvalidArgument(message, remedy="The entries before it were copied.") from error
    except (FileNotFoundError, NotADirectoryError) as error:
        raise NotFound(
            f"could not find the file {path} in container {container_id}", remedy="Check the path."
        ) from error
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise disk_error(error, path) from error
        if error.errno == errno.EBUSY:
            raise FailedPrecondition(
                f"cannot copy {error.filename} to {path}: device or resource busy",
                remedy="It is a mount point, which cannot be replaced. Write to it with `exec` instead.",
            ) from error
        raise FailedPrecondition(
            f"cannot copy {path}: {os.strerror(error.errno or errno.EIO)}",
            remedy="The file or its mount may be read-only.",
        ) from error


def _open(root: int, path: str, *, follow: bool) -> int:
    flags = os.O_PATH | os.O_CLOEXEC | (0 if follow else os.O_NOFOLLOW)
    return openat2(root, path or ".", flags, resolve=n.RESOLVE_IN_ROOT | n.RESOLVE_NO_MAGICLINKS)


def _stat(root: int, request: pb.FileRequest) -> pb.FileStat:
    with closing_descriptor(_open(root, request.path, follow=request.follow)) as item:
        status = os.fstat(item)
        link = os.readlink("", dir_fd=item) if stat.S_ISLNK(status.st_mode) else ""
        return pb.FileStat(
            mode=status.st_mode,
            link=_as_text(link),
            size_bytes=status.st_size,
            modified_ns=status.st_mtime_ns,
            name=posixpath.basename(request.path.rstrip("/")) or "/",
            link_target=_as_text(rootfs_files.follow_links(root, request.path)) if link else "",
        )


def _as_text(path: str) -> str:
    """A file name may be any bytes, but protobuf strings must be UTF-8."""
    return os.fsencode(path).decode(errors="replace")


def _tar_chunks(root: int, ids: IdRange, request: pb.FileRequest) -> Iterator[bytes]:
    kernel_devices = _kernel_tree_devices(root)
    with closing_descriptor(_open(root, request.path, follow=request.follow)) as item:
        if os.fstat(item).st_dev in kernel_devices:
            raise FailedPrecondition(
                f"cannot copy {request.path}: it is on a kernel file system such as /proc",
                remedy="Read it with `exec`.",
            )
        yield from pack(item, _archive_name(request), empty=kernel_devices, ids=ids)


def _archive_name(request: pb.FileRequest) -> str:
    """Return the name of an archive's first entry. Entries below `..` would be extracted outside the destination."""
    name = posixpath.basename(request.path.rstrip("/"))
    if not name and request.absolute_root:
        return "/"
    return "." if name in ("", "..") else name


def _kernel_tree_devices(root: int) -> set[int]:
    devices = set()
    for path in _KERNEL_TREES:
        try:
            item = _open(root, path, follow=False)
        except FileNotFoundError:
            continue
        devices.add(os.fstat(item).st_dev)
        os.close(item)
    return devices - {os.fstat(root).st_dev}


def _unpack(
    root: int, ids: IdRange, record: ContainerRecord, request: pb.WriteFilesRequest, archive: IO[bytes]
) -> None:
    os.close(_open(root, f"{request.path}/", follow=True))  # fails unless the path is an existing directory
    if not os.fstat(archive.fileno()).st_size:
        return  # Go's tar reader, and so dockerd, takes no bytes for an archive without entries

    _check_archive(archive, request.path)
    archive.seek(0)
    options = CopyOptions(request.replaces_kinds, _user_of(record, root) if request.as_its_user else None, ids)
    with decompressed(archive) as tar, ids.creating_files():
        extract(tar, root, into=request.path, copying=options)


def _check_archive(archive: IO[bytes], directory: str) -> None:
    """Read an archive to its end, so that a truncated one replaces no file with its first half.

    gRPC sometimes reports a cancelled upload as one that has ended. Raises InvalidArgument.
    """
    try:
        with decompressed(archive) as stream, opened_tar(stream) as tar:
            for _ in entries(tar):
                pass
    except BadLayer as error:
        raise InvalidArgument(
            f"cannot copy to {directory}: {error.message}", remedy="Nothing was copied. Use an intact tar archive."
        ) from error


def _user_of(record: ContainerRecord, root: int) -> tuple[int, int] | None:
    """Return the container's configured user and group, if any. Raises InvalidArgument."""
    user_spec = record.config.user or record.created.image.get("User")
    if not user_spec:
        return None
    passwd, group = (rootfs_files.read_file(root, path) for path in ("/etc/passwd", "/etc/group"))
    user = users.resolve(user_spec, passwd, group, ()).user
    return user.uid, user.gid
