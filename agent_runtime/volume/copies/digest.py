"""Measure and hash a directory tree as tar copies it, but without tar. Blocking.

The digest covers names, types, owners, modes, modification times, extended attributes (which include ACLs and file
capabilities), link targets, device numbers, hard links and contents. It does not depend on the file system: a hole
equals written zeros, and is not read. Sockets are left out.
"""

import errno
import os
import stat
import threading
from collections.abc import Iterator
from concurrent.futures import CancelledError
from hashlib import sha256
from pathlib import Path

from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.syscalls import suppress_errno

_BLOCK_BYTES = 128 * 1024
_ZEROS = bytes(_BLOCK_BYTES)
_SELINUX_XATTR = "security.selinux"
"""A node with SELinux labels every new file, whether or not the original had a label."""


def allocated_bytes(root: Path, cancelled: threading.Event) -> int:
    """Return the disk space that a tree takes."""
    total = 0
    linked: set[tuple[int, int]] = set()
    for _, status in _walk(os.fsencode(root), cancelled):
        if (status.st_dev, status.st_ino) not in linked:
            total += status.st_blocks * 512
            if status.st_nlink > 1:
                linked.add((status.st_dev, status.st_ino))
    return total


def tree_digest(root: Path, cancelled: threading.Event) -> str:
    """Raises OSError, or CancelledError soon after `cancelled` is set."""
    digest, top = sha256(), os.fsencode(root)
    first_names: dict[tuple[int, int], bytes] = {}
    for name, status in _walk(top, cancelled):
        first_name = name
        # GNU tar copies each name of a device or a FIFO separately.
        if status.st_nlink > 1 and (stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)):
            first_name = first_names.setdefault((status.st_dev, status.st_ino), name)
        fields = _describe(top + name, status, cancelled) if first_name == name else [first_name]
        digest.update(b"%d:" % len(fields))
        for field in (name, *fields):
            digest.update(b"%d:%b" % (len(field), field))
    return f"sha256:{digest.hexdigest()}"


def _walk(top: bytes, cancelled: threading.Event) -> Iterator[tuple[bytes, os.stat_result]]:
    """Yield each path below `top`, beginning with "/.", in an order that depends only on the names."""
    pending = [b"/."]
    while pending:
        if cancelled.is_set():
            raise CancelledError
        name = pending.pop()
        status = os.lstat(top + name)
        if stat.S_ISDIR(status.st_mode):
            parent = b"" if name == b"/." else name
            pending += (parent + b"/" + child for child in sorted(os.listdir(top + name), reverse=True))
        if not stat.S_ISSOCK(status.st_mode):
            yield name, status


def _describe(path: bytes, status: os.stat_result, cancelled: threading.Event) -> list[bytes]:
    fields = [b"%o %d %d %d" % (status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns)]
    if stat.S_ISREG(status.st_mode):
        fields += (b"%d" % status.st_size, _content_digest(path, status.st_size, cancelled))
    elif stat.S_ISLNK(status.st_mode):
        fields.append(os.readlink(path))
    elif stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode):
        fields.append(b"%d" % status.st_rdev)
    for name in _attribute_names(path):
        fields += (name, os.getxattr(path, name, follow_symlinks=False))
    return fields


def _attribute_names(path: bytes) -> list[bytes]:
    with suppress_errno(errno.EOPNOTSUPP):
        return sorted(os.fsencode(name) for name in os.listxattr(path, follow_symlinks=False) if name != _SELINUX_XATTR)
    return []


def _content_digest(path: bytes, size: int, cancelled: threading.Event) -> bytes:
    """Hash each aligned block that is not all zeros, with its offset."""
    digest, offset = sha256(), 0
    with closing_descriptor(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)) as descriptor:
        while offset < size and (data_offset := _next_data(descriptor, offset)) is not None:
            if cancelled.is_set():
                raise CancelledError
            offset = data_offset - data_offset % _BLOCK_BYTES
            block = os.pread(descriptor, _BLOCK_BYTES, offset)
            if not _ZEROS.startswith(block):
                digest.update(b"%d:" % offset)
                digest.update(block)
            offset += _BLOCK_BYTES
    return digest.digest()


def _next_data(descriptor: int, offset: int) -> int | None:
    with suppress_errno(errno.ENXIO):
        return os.lseek(descriptor, offset, os.SEEK_DATA)
    return None
