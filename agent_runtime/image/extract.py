"""Extract a layer's tar archive into a directory, with owners, modes, times, attributes and overlayfs whiteouts.

Files copied into a container are extracted the same way, but without whiteouts.

Every path is resolved through `safe_paths.py`, so that `..`, absolute paths, symlinks that point outside and symlinks
that replace directories cannot touch anything else. `tar_reader.py` reads the archive; `layer_store.py` hashes and
decompresses it.
"""

import errno
import os
import stat
import tarfile
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from typing import IO, NamedTuple, cast

from pyswarm.agent_runtime.image.beneath import BadLayer, Folders, Place, parent_of, parts_of
from pyswarm.agent_runtime.image.entries import Watched, content_of, entries, opened_tar
from pyswarm.agent_runtime.image.in_directory import (
    change_mode,
    clear,
    exists,
    is_directory,
    is_whiteout,
    make_directory,
    opened_directory,
    set_opaque,
)
from pyswarm.agent_runtime.image.recording import Recorder

WHITEOUT = ".wh."
OPAQUE = ".wh..wh..opq"
AUFS_OWN = ".wh..wh."

_PAX_XATTR = "SCHILY.xattr."
_REFUSED_NAMES = (errno.ENAMETOOLONG, errno.ENOTDIR, errno.EISDIR, errno.EINVAL, errno.ELOOP, errno.EPERM, errno.EEXIST)
"""Errors with which a file system rejects entries that no file system could hold."""


class Copying(NamedTuple):
    """Options for extracting plain files rather than a layer. With `replaces_kinds`, directories and non-directories
    may replace each other. `owner` overrides the user and group in the archive.
    """

    replaces_kinds: bool = False
    owner: tuple[int, int] | None = None


_AS_THEY_ARE = Copying()


def extract(
    stream: IO[bytes] | Watched,
    directory: int,
    *,
    into: str | None = None,
    recorder: Recorder | None = None,
    copying: Copying = _AS_THEY_ARE,
) -> set[tuple[str, ...]]:
    """Extract the tar in `stream` under the directory descriptor, which must be readable.

    Return the directories that have no entry of their own; `inherit.py` sets their metadata. With `into`, the archive
    holds plain files rather than a layer: they are written to that subdirectory according to `copying`, among files
    that may be in use. `recorder` is given the position of each of a layer's files in the archive.

    Raises BadLayer, and OSError when the disk fails. What was written so far is left in place.
    """
    place = into.split("/") if into else []
    try:
        with opened_tar(stream) as tar, Folders(directory) as folders:
            writing = (
                _Layer(tar, directory, folders, [], recorder)
                if into is None
                else _Files(tar, directory, folders, place, copying)
            )
            for entry in entries(tar):
                writing.take(entry)
            writing.finish()
            return folders.implied
    except OSError as error:
        if error.errno not in _REFUSED_NAMES:
            raise
        raise BadLayer(f"the archive has an entry that cannot be made: {error}") from error


class _Writer:
    """Creates what entries describe, replacing whatever is there. `prefix` is their subdirectory."""

    def __init__(
        self, tar: tarfile.TarFile, directory: int, folders: Folders, place: list[str], recorder: Recorder | None
    ) -> None:
        self._tar = tar
        self._directory = directory
        self._folders = folders
        self._place = place
        self._recorder = recorder
        self._times: dict[tuple[str, ...], int] = {}
        """Modification times of directories, in nanoseconds. They are set last, since writing into a directory changes
        its time.
        """

    def finish(self) -> None:
        self._folders.forget()
        for path in reversed(self._times):
            # Later entries may have replaced some.
            with suppress(FileNotFoundError, BadLayer):
                _set_time(self._directory, list(path), self._times[path])

    def _write_directory(self, entry: tarfile.TarInfo, place: Place) -> None:
        make_directory(place.parent, place.name)
        with opened_directory(place.parent, place.name) as made:
            _dress(entry, made)
        self._folders.implied.discard(place.path)

    def _clear(self, place: Place) -> None:
        if clear(place.parent, place.name):
            self._folders.forget()
            if self._recorder is not None:
                self._recorder.is_spoiled = True

    def _write_file(self, entry: tarfile.TarInfo, place: Place) -> None:
        parent, name = place.parent, place.name
        if entry.isreg():
            self._write_regular(entry, place)
            return
        if entry.islnk():
            self._link(entry, parent, name)
            return
        if entry.issym():
            os.symlink(entry.linkname, name, dir_fd=parent)
        elif entry.ischr() or entry.isblk():
            kind = stat.S_IFCHR if entry.ischr() else stat.S_IFBLK
            os.mknod(name, kind | 0o600, os.makedev(entry.devmajor, entry.devminor), dir_fd=parent)
        elif entry.isfifo():
            os.mkfifo(name, 0o600, dir_fd=parent)
        else:
            raise BadLayer(f"{entry.name} is of an unknown kind")
        os.chown(name, entry.uid, entry.gid, dir_fd=parent, follow_symlinks=False)
        if not entry.issym():
            change_mode(parent, name, entry.mode & 0o7777)
        _set_attributes(entry, f"/proc/self/fd/{parent}/{name}")
        os.utime(name, ns=_times(entry), dir_fd=parent, follow_symlinks=False)

    def _write_regular(self, entry: tarfile.TarInfo, place: Place) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        file = os.open(place.name, flags, 0o600, dir_fd=place.parent)
        try:
            if self._recorder is not None:
                _record(entry, place.path, self._recorder)
            for piece in content_of(self._tar, entry):
                written = 0
                while written < len(piece):
                    written += os.write(file, piece[written:])
            _dress(entry, file)
            os.utime(file, ns=_times(entry))
        finally:
            os.close(file)

    def _link(self, entry: tarfile.TarInfo, parent: int, name: str) -> None:
        target = parts_of(entry.linkname)
        if not target:
            raise BadLayer(f"{entry.name} is a hard link to nothing")
        try:
            with parent_of(self._directory, [*self._place, *target], create=False) as (target_parent, target_name):
                os.link(target_name, name, src_dir_fd=target_parent, dst_dir_fd=parent, follow_symlinks=False)
        except FileNotFoundError as error:
            raise BadLayer(f"{entry.name} is a hard link to {entry.linkname}, which is not in the layer") from error


class _Layer(_Writer):
    """Writes an image layer: the last entry of a name wins, and whiteouts hide files of lower layers."""

    def take(self, entry: tarfile.TarInfo) -> None:
        self._write(entry)
        if self._recorder is not None:
            self._recorder.plain(self._tar.offset)

    def _write(self, entry: tarfile.TarInfo) -> None:
        parts = parts_of(entry.name)
        if entry.isdir():
            self._times[tuple(parts)] = _nanoseconds(entry)
        if not parts:
            if entry.isdir():
                _dress(entry, self._directory)
                self._folders.implied.discard(())
            return
        place = self._folders.place(parts)
        if place.name == OPAQUE:
            with opened_directory(place.parent, ".") as hiding:
                set_opaque(hiding)
        elif place.name.startswith(AUFS_OWN):
            return
        elif place.name.startswith(WHITEOUT):
            self._white_out(place)
        elif entry.isdir():
            if not is_directory(place.parent, place.name) and not is_whiteout(place.parent, place.name):
                self._clear(place)
                place = self._folders.place(parts)
            self._write_directory(entry, place)
        else:
            try:
                self._write_file(entry, place)
            except FileExistsError:
                self._clear(place)
                self._write_file(entry, self._folders.place(parts))

    def finish(self) -> None:
        super().finish()
        # Metadata of the old AUFS storage driver. The files in it only served as hard link targets.
        for name in os.listdir(self._directory):
            if name.startswith(AUFS_OWN):
                self._clear(Place(self._directory, name, (name,)))

    def _white_out(self, place: Place) -> None:
        """Hide what lower layers have under a name; what this layer has there stays (OCI image-spec, layer.md)."""
        name = place.name.removeprefix(WHITEOUT)
        if name in ("", ".", ".."):
            raise BadLayer("a whiteout in the layer names nothing")
        if is_directory(place.parent, name):
            with opened_directory(place.parent, name) as hiding:
                set_opaque(hiding)
            self._folders.implied.discard((*place.path[:-1], name))
            return
        with suppress(FileExistsError):
            os.mknod(name, stat.S_IFCHR, os.makedev(0, 0), dir_fd=place.parent)


class _Files(_Writer):
    """Writes files into a container, which may be running and changing them concurrently."""

    def __init__(
        self, tar: tarfile.TarFile, directory: int, folders: Folders, place: list[str], copying: Copying
    ) -> None:
        super().__init__(tar, directory, folders, place, None)
        self._copying = copying

    def take(self, entry: tarfile.TarInfo) -> None:
        named = parts_of(entry.name)
        if not named:
            return  # the destination itself is left unchanged
        parts = [*self._place, *named]
        if entry.isdir():
            self._times[tuple(parts)] = _nanoseconds(entry)
        self._folders.forget()
        place = self._folders.place(parts)
        if self._copying.owner is not None:
            entry.uid, entry.gid = self._copying.owner
        if self._copying.replaces_kinds and entry.isdir() != is_directory(place.parent, place.name):
            clear(place.parent, place.name)
        if entry.isdir():
            if exists(place.parent, place.name) and not is_directory(place.parent, place.name):
                raise BadLayer(f'cannot overwrite non-directory "{place.name}" with a directory')
            self._write_directory(entry, place)
            return
        if is_directory(place.parent, place.name):
            raise BadLayer(f'cannot overwrite directory "{place.name}" with a non-directory')
        clear(place.parent, place.name)
        self._write_file(entry, place)


def _record(entry: tarfile.TarInfo, path: tuple[str, ...], recorder: Recorder) -> None:
    """Record where a file's content is in the archive. A sparse file has only its data extents there."""
    start = entry.offset_data
    stretches = cast("Sequence[tuple[int, int]] | None", entry.sparse)
    for offset, size in stretches or ((0, entry.size),):
        recorder.stretch(start, size, path, offset)
        start += size


def _dress(entry: tarfile.TarInfo, descriptor: int) -> None:
    """Set a file's owner, mode and extended attributes, in this order: each would undo part of the next."""
    os.fchown(descriptor, entry.uid, entry.gid)
    os.fchmod(descriptor, entry.mode & 0o7777)
    _set_attributes(entry, descriptor)


def _set_attributes(entry: tarfile.TarInfo, file: int | str) -> None:
    for key, value in entry.pax_headers.items():
        attribute = key.removeprefix(_PAX_XATTR)
        # An image must not control the overlay driver other than through whiteouts.
        if attribute == key or attribute.startswith("trusted.overlay."):
            continue
        try:
            data = value.encode("utf-8", "surrogateescape")
            os.setxattr(file, attribute, data, follow_symlinks=isinstance(file, int))
        except OSError as error:
            # Not every file system keeps all attributes, nor every kind of file; capabilities must not be lost.
            if error.errno not in (errno.ENOTSUP, errno.EPERM) or attribute == "security.capability":
                raise


def _nanoseconds(entry: tarfile.TarInfo) -> int:
    """Return an entry's modification time. tarfile's float is too coarse for nanoseconds at current dates."""
    try:
        return int(Decimal(entry.pax_headers.get("mtime", entry.mtime)) * 10**9)
    except ArithmeticError as error:
        raise BadLayer(f"{entry.name} has an invalid modification time") from error


def _times(entry: tarfile.TarInfo) -> tuple[int, int]:
    moment = _nanoseconds(entry)
    return moment, moment


def _set_time(directory: int, parts: list[str], moment: int) -> None:
    if not parts:
        os.utime(directory, ns=(moment, moment))
        return
    with parent_of(directory, parts, create=False) as (parent, name):
        if is_directory(parent, name):
            os.utime(name, ns=(moment, moment), dir_fd=parent, follow_symlinks=False)
