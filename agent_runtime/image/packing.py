"""Write the changes in an upper directory as a layer's tar archive. Blocking.

This output determines the diff id of every layer that a node creates, so its format must never change: PAX headers,
numeric owners, whole seconds, hard links to the first name.
"""

import os
import stat
import tarfile
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pyswarm.agent_runtime.image.extract import OPAQUE, WHITEOUT
from pyswarm.agent_runtime.image.upper import OPAQUE_MARK, Change, Kind
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.syscalls import openat2
from pyswarm.proto.errors import FailedPrecondition

_READ_BYTES = 1 << 20
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE, stat.S_IFDIR: tarfile.DIRTYPE, stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE, stat.S_IFCHR: tarfile.CHRTYPE, stat.S_IFBLK: tarfile.BLKTYPE,
}  # fmt: skip


class Piece(NamedTuple):
    """A chunk of an archive. A header that has `file` set is followed by `size` bytes of that file."""

    data: bytes
    file: str = ""
    size: int = 0


def is_kept_attribute(name: str) -> bool:
    return name.startswith("user.") or name == "security.capability"


def packed(upper: int, found: Sequence[Change], *, latest: int | None = None, tidies: bool = False) -> Iterator[Piece]:
    """Yield the tar archive of a directory's changes, with times clamped to `latest`.

    With `tidies`, the directory has no more writers and is modified to equal what the archive unpacks to. Raises
    OSError, FailedPrecondition.
    """
    if tidies:
        _remove_nobodys(upper, found)
        _drop_attributes(f"/proc/self/fd/{upper}", is_opaque=False)
    first_names: dict[tuple[int, int], str] = {}
    for change in found:
        folder, slash, name = change.path.rpartition("/")
        if change.kind is Kind.DELETED:
            yield _mark(f"{folder}{slash}{WHITEOUT}{name}")
        elif change.kind in (Kind.ADDED, Kind.CHANGED):
            if name.startswith(WHITEOUT):
                raise FailedPrecondition(
                    f"no layer can hold /{change.path}", remedy=f"Rename it: {WHITEOUT} marks what was deleted."
                )
            yield from _item(upper, change, first_names, latest, tidies)
    yield Piece(bytes(2 * tarfile.BLOCKSIZE))


def _item(
    upper: int, change: Change, first_names: dict[tuple[int, int], str], latest: int | None, tidies: bool
) -> Iterator[Piece]:
    flags = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
    try:
        item = openat2(upper, change.path, flags, resolve=n.RESOLVE_BENEATH | n.RESOLVE_NO_SYMLINKS)
    except FileNotFoundError:
        return  # its running container has removed it meanwhile
    try:
        found, path = os.fstat(item), f"/proc/self/fd/{item}"
        if stat.S_ISSOCK(found.st_mode):
            return
        entry = _entry(item, found, change.path, latest)
        if tidies:
            _drop_attributes(path, is_opaque=change.is_opaque)
            os.utime(path, (entry.mtime, entry.mtime))
        if entry.isreg() and found.st_nlink > 1:
            first = first_names.setdefault((found.st_dev, found.st_ino), change.path)
            if first != change.path:
                entry.type, entry.linkname, entry.size = tarfile.LNKTYPE, first, 0
        yield Piece(_header(entry), change.path, entry.size)
        if change.is_opaque:
            yield _mark(f"{change.path}/{OPAQUE}")
        if entry.size:
            yield from _content(path, entry)
    finally:
        os.close(item)


def _entry(item: int, found: os.stat_result, name: str, latest: int | None) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.type = _TYPES[stat.S_IFMT(found.st_mode)]
    entry.mode, entry.uid, entry.gid = stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid
    seconds = max(0, found.st_mtime_ns // 10**9)
    entry.mtime = seconds if latest is None else min(seconds, latest)
    if entry.isreg():
        entry.size = found.st_size
    elif entry.issym():
        entry.linkname = os.readlink("", dir_fd=item)
    elif entry.ischr() or entry.isblk():
        entry.devmajor, entry.devminor = os.major(found.st_rdev), os.minor(found.st_rdev)
    path = f"/proc/self/fd/{item}"
    entry.pax_headers = {
        f"SCHILY.xattr.{attribute}": os.getxattr(path, attribute).decode("utf-8", "surrogateescape")
        for attribute in sorted(filter(is_kept_attribute, os.listxattr(path)))
    }
    return entry


def _content(path: str, entry: tarfile.TarInfo) -> Iterator[Piece]:
    with open(path, "rb", buffering=0) as file:
        left = entry.size
        while left:
            data = file.read(min(left, _READ_BYTES))
            if not data:
                raise FailedPrecondition(f"/{entry.name} was cut short while it was read", remedy="Pause its writer.")
            left -= len(data)
            yield Piece(data)
    yield Piece(bytes(-entry.size % tarfile.BLOCKSIZE))


def _mark(name: str) -> Piece:
    entry = tarfile.TarInfo(name)
    entry.mode = 0
    return Piece(_header(entry))


def _header(entry: tarfile.TarInfo) -> bytes:
    return entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def _remove_nobodys(upper: int, found: Sequence[Change]) -> None:
    for change in reversed(found):
        if change.kind is Kind.NOBODYS:
            try:
                os.unlink(change.path, dir_fd=upper)
            except IsADirectoryError:
                os.rmdir(change.path, dir_fd=upper)


def _drop_attributes(path: str, *, is_opaque: bool) -> None:
    for name in os.listxattr(path):
        if name.startswith(("trusted.", "system.posix_acl_")) and not (is_opaque and name == OPAQUE_MARK):
            os.removexattr(path, name)
