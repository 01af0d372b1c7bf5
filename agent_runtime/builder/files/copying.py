"""Write selected files into a root file system, as COPY, ADD and WORKDIR do. Blocking.

Symlinks in the destination path are followed, and never lead outside the root.
"""

import os
import stat
import tarfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import IO

from pyswarm.agent_runtime.builder.files.selection import Item, Selection
from pyswarm.agent_runtime.builder.files.trees import IN_ROOT
from pyswarm.agent_runtime.bundle import users
from pyswarm.agent_runtime.image.layers.decompression import decompressed
from pyswarm.agent_runtime.image.layers.file_ops import (
    NEW_FILE,
    change_mode,
    clear,
    exists,
    is_directory,
    make_directory,
)
from pyswarm.agent_runtime.image.layers.pack_layer import is_kept_attribute
from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer, DirectoryCursor, EntryLocation, parts_of
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.files.rootfs_files import follow_links, read_file
from pyswarm.agent_runtime.kernel.syscalls import openat2
from pyswarm.common.dockerfile.flags import changed_mode
from pyswarm.common.node.probes.id_map import last_mapped_id
from pyswarm.common.rules.node_support.rootless import check_ids
from pyswarm.proto.errors import FailedPrecondition

_CHUNK_BYTES = 1 << 26
_REMEDY = "Choose another destination, or remove the conflicting file or directory first."

Owner = tuple[int, int]


def owner_of(root: int, text: str) -> Owner | None:
    """Resolve `user[:group]` in a root file system. A numeric user without a group gets the group of the same number.

    Raises InvalidArgument, and FailedPrecondition for an ID that a rootless node lacks.
    """
    if not text:
        return None
    user = users.resolve(text, read_file(root, "/etc/passwd"), read_file(root, "/etc/group")).user
    check_ids(f"--chown={text}", user.uid, user.gid, last_id=last_mapped_id())
    name, _, group = text.partition(":")
    return user.uid, user.uid if name.isdecimal() and not group else user.gid


def make_directories(root: int, path: str, owner: Owner | None) -> None:
    """Create a directory and its missing parents. Raises FailedPrecondition."""
    with _directories(root, owner) as directories:
        directories.locate([*parts_of(follow_links(root, path)), ""])


def copy(selections: Sequence[Selection], root: int, destination: str, owner: Owner | None, mode: str) -> None:
    """Raises FailedPrecondition, OSError."""
    parts = parts_of(follow_links(root, destination))
    is_directory = destination.endswith("/") or _is_directory(root, destination)
    if not is_directory and len(selections) > 1 and any(selection.is_file for selection in selections):
        raise FailedPrecondition(
            f"cannot copy multiple sources to the file {destination}", remedy="End the destination with a slash."
        )
    with _directories(root, owner) as directories:
        writer = _Writer(root, directories, owner, mode)
        for selection in selections:
            if selection.is_file and not is_directory:
                writer.write(selection.root, selection.items[0], parts)
                continue
            directories.locate([*parts, ""])
            for item in selection.items:
                writer.write(selection.root, item, [*parts, *item.name.split("/")])
        writer.finish()


def _is_directory(root: int, path: str) -> bool:
    try:
        os.close(openat2(root, path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC, resolve=IN_ROOT))
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


@contextmanager
def _directories(root: int, owner: Owner | None) -> Iterator[DirectoryCursor]:
    """Yield a cursor that creates parent directories. On exit, `owner` becomes the owner of those directories."""
    try:
        with DirectoryCursor(root, is_layer=False) as directories:
            yield directories
    except BadLayer as error:
        raise FailedPrecondition(error.message, remedy=_REMEDY) from error
    for path in sorted(directories.implied - {()}) if owner else ():
        os.chown("/".join(path), *(owner or ()), dir_fd=root, follow_symlinks=False)


class _Writer:
    def __init__(self, root: int, directories: DirectoryCursor, owner: Owner | None, mode: str) -> None:
        self._root = root
        self._directories = directories
        self._owner = owner
        self._mode = mode
        self._times: dict[str, int] = {}
        """Modification times of directories. They are set last, since writing into a directory changes its time."""
        self._first_names: dict[tuple[int, int], str] = {}
        self._inode_by_path: dict[str, tuple[int, int]] = {}

    def write(self, source: int, item: Item, parts: list[str]) -> None:
        location, status = self._directories.locate(parts), item.status
        parent, name, path = location.parent, location.name, "/".join(location.path)
        if stat.S_ISDIR(status.st_mode):
            if exists(parent, name) and not is_directory(parent, name):
                self._directories.locate([*parts, ""])  # a link to a directory stays, and is followed
                return
            make_directory(parent, name)
            self._directories.implied.discard(location.path)
            self._times[path] = status.st_mtime_ns
            self._set_metadata(source, item, location)
            return
        with suppress(FileExistsError):  # the name is usually free
            self._create(source, item, location)
            return
        if is_directory(parent, name):
            raise FailedPrecondition(f"cannot replace the directory /{path} with a file", remedy=_REMEDY)
        if clear(parent, name) and path in self._inode_by_path:
            del self._first_names[self._inode_by_path.pop(path)]
        self._create(source, item, location)

    def _create(self, source: int, item: Item, location: EntryLocation) -> None:
        """Create any entry other than a directory. Raises FileExistsError."""
        status, parent, name = item.status, location.parent, location.name
        if stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(item.path, dir_fd=source), name, dir_fd=parent)
            self._set_metadata(source, item, location)
        elif not stat.S_ISREG(status.st_mode):
            os.mknod(name, stat.S_IFMT(status.st_mode) | 0o600, status.st_rdev, dir_fd=parent)
            self._set_metadata(source, item, location)
        elif first := self._first_names.get((status.st_dev, status.st_ino)):
            os.link(first, name, src_dir_fd=self._root, dst_dir_fd=parent, follow_symlinks=False)
        else:
            self._copy_regular(source, item, location)
            if status.st_nlink > 1:
                self._first_names[status.st_dev, status.st_ino] = "/".join(location.path)
                self._inode_by_path["/".join(location.path)] = status.st_dev, status.st_ino

    def _copy_regular(self, source: int, item: Item, location: EntryLocation) -> None:
        """Sets the metadata as `_set_metadata` does, but by descriptor, which saves five path lookups."""
        status = item.status
        with (
            closing_descriptor(os.open(item.path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=source)) as old,
            closing_descriptor(os.open(location.name, NEW_FILE, 0o600, dir_fd=location.parent)) as new,
        ):
            remaining = status.st_size
            while remaining and (sent := os.sendfile(new, old, None, min(remaining, _CHUNK_BYTES))):
                remaining -= sent
            os.fchown(new, *(self._owner or (status.st_uid, status.st_gid)))
            os.fchmod(new, self._mode_for(status))
            _copy_attributes(old, new)
            os.utime(new, ns=(status.st_mtime_ns,) * 2)

    def _set_metadata(self, source: int, item: Item, location: EntryLocation) -> None:
        """Set owner, mode and extended attributes, in this order: each change would reset part of the later ones."""
        status, parent, name = item.status, location.parent, location.name
        os.chown(name, *(self._owner or (status.st_uid, status.st_gid)), dir_fd=parent, follow_symlinks=False)
        if not stat.S_ISLNK(status.st_mode):
            change_mode(parent, name, self._mode_for(status))
            _copy_attributes(f"/proc/self/fd/{source}/{item.path}", f"/proc/self/fd/{parent}/{name}")
        os.utime(name, ns=(status.st_mtime_ns,) * 2, dir_fd=parent, follow_symlinks=False)

    def _mode_for(self, status: os.stat_result) -> int:
        mode = stat.S_IMODE(status.st_mode)
        new_mode = changed_mode(self._mode, mode, is_directory=stat.S_ISDIR(status.st_mode)) if self._mode else None
        return mode if new_mode is None else new_mode

    def finish(self) -> None:
        for path, mtime_ns in self._times.items():
            os.utime(path, ns=(mtime_ns, mtime_ns), dir_fd=self._root, follow_symlinks=False)


def _copy_attributes(old: int | str, new: int | str) -> None:
    for attribute in filter(is_kept_attribute, os.listxattr(old)):
        os.setxattr(new, attribute, os.getxattr(old, attribute))


def is_archive(file: IO[bytes]) -> bool:
    """Return whether a file is a tar archive, compressed or not, going by its content rather than its name."""
    try:
        with decompressed(file) as source:
            tarfile.TarInfo.frombuf(source.read(tarfile.BLOCKSIZE), "utf-8", "surrogateescape")
    except (BadLayer, tarfile.HeaderError):
        return False
    finally:
        file.seek(0)
    return True
