"""Copy a directory that containers are writing, in passes, each of which copies only what has changed. Blocking.

The copy equals the source after a pass during which nothing wrote. A file counts as unchanged if it has the inode and
ctime that it had when it was read, and that ctime is older than `settled_before_ns` (see backup/changed_files.py).
Unchanged files of an earlier copy become hard links, so nothing may ever write to a finished copy.

A container can replace any part of a path meanwhile. So the source is only opened one name at a time, relative to a
descriptor, and no link is followed.
"""

import errno
import fcntl
import os
import stat
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor, directory_descriptor
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.kernel.syscalls import suppress_errno

DEPTH_MAX: Final = 100

_BLOCK_BYTES: Final = 1 << 20
_RANGE_BYTES: Final = 32 << 20
_FICLONE: Final = 0x40049409
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_SELINUX_XATTR: Final = "security.selinux"

FileVersions = Mapping[bytes, tuple[int, int]]
"""The inode and ctime of each file that is no directory, by its path."""


class Base(NamedTuple):
    """An earlier copy, and the versions of the source's files that it has."""

    directory: Path
    versions: FileVersions


class _Entry(NamedTuple):
    """A name in the open directory `parent`. `path` is relative to the top of the tree."""

    parent: int
    name: bytes
    path: bytes
    status: os.stat_result

    @property
    def version(self) -> tuple[int, int]:
        return self.status.st_ino, self.status.st_ctime_ns


def walk(root: Path) -> Iterator[tuple[bytes, os.stat_result]]:
    """Yield the path and status of everything below a directory. What vanishes meanwhile is left out."""

    def below(directory: int, path: bytes) -> Iterator[tuple[bytes, os.stat_result]]:
        for entry in _entries(directory, path):
            yield entry.path, entry.status
            if stat.S_ISDIR(entry.status.st_mode) and (child := _open_directory(entry)) is not None:
                with closing_descriptor(child):
                    yield from below(child, entry.path)

    with directory_descriptor(root) as top:
        yield from below(top, b".")


def file_versions(root: Path) -> FileVersions:
    files = ((path, status) for path, status in walk(root) if not stat.S_ISDIR(status.st_mode))
    return {path: (status.st_ino, status.st_ctime_ns) for path, status in files}


class Mirror:
    """`check` is told how many bytes are about to be written, and raises to end the pass."""

    def __init__(self, source: Path, destination: Path, base: Base | None, check: Callable[[int], None]) -> None:
        self._source = source
        self._destination = destination
        self._base = base
        self._check = check
        self.settled_before_ns = 0
        self.versions: dict[bytes, tuple[int, int]] = {}
        """The files that the copy is certain to have as they are in these versions."""
        self._copied: FileVersions = {}
        self._first_paths: dict[int, bytes] = {}
        self._top = self._base_top = -1
        self._can_clone = True

    def run_pass(self) -> None:
        """Raises OSError."""
        self._copied, self.versions, self._first_paths = self.versions, {}, {}
        with ExitStack() as stack:
            source = stack.enter_context(directory_descriptor(self._source))
            self._top = stack.enter_context(directory_descriptor(self._destination))
            if self._base is not None:
                self._base_top = stack.enter_context(directory_descriptor(self._base.directory))
            self._copy_directory(source, self._top, b".")

    def _copy_directory(self, source: int, target: int, path: bytes) -> None:
        entries = list(_entries(source, path))
        present = {entry.name: entry for entry in _entries(target, path)}
        for name in present.keys() - {entry.name for entry in entries}:
            _remove(present[name])

        for entry in entries:
            self._check(0)
            if stat.S_ISDIR(entry.status.st_mode):
                self._copy_subdirectory(entry, target, present.get(entry.name))
            else:
                self._copy_file(entry, target, present.get(entry.name))
        _copy_attributes(_path_of(source), os.fstat(source), _path_of(target))

    def _copy_subdirectory(self, entry: _Entry, target: int, old: _Entry | None) -> None:
        if (source := _open_directory(entry)) is None:
            return
        with closing_descriptor(source):
            if old is None or not stat.S_ISDIR(old.status.st_mode):
                _remove(old)
                os.mkdir(entry.name, 0o700, dir_fd=target)
            with closing_descriptor(os.open(entry.name, _DIRECTORY, dir_fd=target)) as subdirectory:
                self._copy_directory(source, subdirectory, entry.path)

    def _copy_file(self, entry: _Entry, target: int, old: _Entry | None) -> None:
        is_settled = entry.status.st_ctime_ns < self.settled_before_ns
        is_copied = old is not None and self._copied.get(entry.path) == entry.version
        if (first_path := self._first_paths.get(entry.status.st_ino)) is not None:
            _remove(old)
            os.link(first_path, entry.name, src_dir_fd=self._top, dst_dir_fd=target, follow_symlinks=False)
        elif is_copied or self._link_to_base(entry, target, old):
            is_settled = True
        elif not self._write(entry, target, old):
            return

        if entry.status.st_nlink > 1:
            self._first_paths.setdefault(entry.status.st_ino, entry.path)
        if is_settled:
            self.versions[entry.path] = entry.version

    def _link_to_base(self, entry: _Entry, target: int, old: _Entry | None) -> bool:
        if old is not None or self._base is None or self._base.versions.get(entry.path) != entry.version:
            return False
        with suppress_errno(errno.EMLINK, errno.ENOENT, errno.ENAMETOOLONG):
            os.link(entry.path, entry.name, src_dir_fd=self._base_top, dst_dir_fd=target, follow_symlinks=False)
            return True
        return False

    def _write(self, entry: _Entry, target: int, old: _Entry | None) -> bool:
        """Return False if the file has vanished or was replaced, which the next pass deals with."""
        try:
            handle = os.open(entry.name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=entry.parent)
        except FileNotFoundError:
            return False
        with closing_descriptor(handle):
            status = os.fstat(handle)
            if (status.st_ino, status.st_mode) != (entry.status.st_ino, entry.status.st_mode):
                return False
            if stat.S_ISREG(status.st_mode):
                self._write_content(handle, entry, target, old)
            else:
                _remove(old)
                _make_special_file(handle, entry, target)
            with closing_descriptor(os.open(entry.name, os.O_PATH | os.O_NOFOLLOW, dir_fd=target)) as new:
                _copy_attributes(_path_of(handle), status, _path_of(new))
        return True

    def _write_content(self, handle: int, entry: _Entry, target: int, old: _Entry | None) -> None:
        # A file with several names may be shared with an earlier copy.
        can_patch = old is not None and stat.S_ISREG(old.status.st_mode) and old.status.st_nlink == 1
        if not can_patch:
            _remove(old)
        flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
        with (
            closing_descriptor(os.open(_path_of(handle), os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)) as source,
            closing_descriptor(os.open(entry.name, flags, 0o600, dir_fd=target)) as new,
        ):
            if self._clone(source, new):
                return
            size = os.fstat(source).st_size
            os.ftruncate(new, size)
            if can_patch and not _is_sparse(entry.status):
                self._patch(source, new, size)
            else:
                os.ftruncate(new, 0)
                self._copy_data(source, new, size)
                os.ftruncate(new, size)

    def _clone(self, source: int, new: int) -> bool:
        """Share the file's blocks, on a file system that has reflinks."""
        if self._can_clone:
            os.ftruncate(new, min(os.fstat(new).st_size, os.fstat(source).st_size))
            with suppress_errno(errno.EOPNOTSUPP, errno.EXDEV, errno.EINVAL, errno.ENOTTY):
                fcntl.ioctl(new, _FICLONE, source)
                os.ftruncate(new, os.fstat(source).st_size)
                return True
            self._can_clone = False
        return False

    def _patch(self, source: int, new: int, size: int) -> None:
        """Write only the blocks that differ: a database changes a few pages of a large file."""
        wanted, present = bytearray(_BLOCK_BYTES), bytearray(_BLOCK_BYTES)
        for offset in range(0, size, _BLOCK_BYTES):
            count = os.preadv(source, [wanted], offset)
            is_equal = os.preadv(new, [present], offset) == count and (
                wanted == present if count == _BLOCK_BYTES else wanted[:count] == present[:count]
            )
            self._check(0 if is_equal else count)
            written = count if is_equal else 0
            while written < count:
                written += os.pwrite(new, memoryview(wanted)[written:count], offset + written)

    def _copy_data(self, source: int, new: int, size: int) -> None:
        """Leave the holes out."""
        offset = 0
        while offset < size and (extent := _next_extent(source, offset)) is not None:
            offset, count = extent[0], min(extent[1] - extent[0], _RANGE_BYTES)
            self._check(count)
            os.lseek(new, offset, os.SEEK_SET)
            if not (sent := os.sendfile(new, source, offset, count)):
                return  # it was truncated meanwhile
            offset += sent


def _entries(directory: int, path: bytes) -> Iterator[_Entry]:
    """Sockets are left out, as in every copy of a volume."""
    if path.count(b"/") > DEPTH_MAX:
        raise OSError(errno.ELOOP, f"it has more than {DEPTH_MAX} levels of directories")
    for name in sorted(map(os.fsencode, os.listdir(directory))):
        with suppress(FileNotFoundError):
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
            if not stat.S_ISSOCK(status.st_mode):
                yield _Entry(directory, name, path + b"/" + name, status)


def _open_directory(entry: _Entry) -> int | None:
    with suppress_errno(errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
        return os.open(entry.name, _DIRECTORY, dir_fd=entry.parent)
    return None


def _remove(entry: _Entry | None) -> None:
    if entry is not None and stat.S_ISDIR(entry.status.st_mode):
        remove_tree(f"{_path_of(entry.parent)}/{os.fsdecode(entry.name)}")
    elif entry is not None:
        os.unlink(entry.name, dir_fd=entry.parent)


def _make_special_file(handle: int, entry: _Entry, target: int) -> None:
    if stat.S_ISLNK(entry.status.st_mode):
        os.symlink(os.readlink(b"", dir_fd=handle), entry.name, dir_fd=target)
    else:
        os.mknod(entry.name, entry.status.st_mode, entry.status.st_rdev, dir_fd=target)


def _copy_attributes(source: str, status: os.stat_result, target: str) -> None:
    """Both paths lead to a descriptor's own file, even if that is a symbolic link."""
    os.chown(target, status.st_uid, status.st_gid)
    if not stat.S_ISLNK(status.st_mode):
        # A new file inherits the default ACL of its directory, which the original may lack.
        names = set(_attribute_names(source))
        for name in set(_attribute_names(target)) - names:
            os.removexattr(target, name)
        for name in names:
            with suppress_errno(errno.ENODATA):
                os.setxattr(target, name, os.getxattr(source, name))
        os.chmod(target, stat.S_IMODE(status.st_mode))
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _attribute_names(path: str) -> list[str]:
    with suppress_errno(errno.EOPNOTSUPP):
        return [name for name in os.listxattr(path) if name != _SELINUX_XATTR]
    return []


def _next_extent(descriptor: int, offset: int) -> tuple[int, int] | None:
    with suppress_errno(errno.ENXIO):
        start = os.lseek(descriptor, offset, os.SEEK_DATA)
        return start, os.lseek(descriptor, start, os.SEEK_HOLE)
    return None


def _is_sparse(status: os.stat_result) -> bool:
    """Whether comparing the file would mostly read holes, which may be terabytes."""
    return status.st_blocks * 512 < status.st_size // 2


def _path_of(descriptor: int) -> str:
    return f"/proc/self/fd/{descriptor}"
