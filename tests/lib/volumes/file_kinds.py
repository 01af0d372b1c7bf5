"""Every kind of file and attribute that a copy of a volume must keep."""

import os
import socket
import stat
import struct
from contextlib import chdir
from pathlib import Path

ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 5, 1, 4, 5, -1, 16, 5, -1, 32, 0, -1)
NET_BIND_SERVICE = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)
TERABYTE = 1 << 40


def add_every_kind(data: Path) -> None:
    (data / "shared").mkdir()
    (data / "shared/older than the ACL").touch()
    (data / "shared/directory").mkdir()
    (data / "shared/link").symlink_to("/etc/passwd")
    (data / "hard").hardlink_to(data / "file")
    (data / "-C\n--help").touch()
    (data / os.fsdecode(b"\xff\xfe" * 100)).symlink_to(os.fsdecode(b"../\xe9" * 50))
    (data / "caf\N{LATIN SMALL LETTER E WITH ACUTE}").touch()
    os.mkfifo(data / "fifo")
    (data / "fifo again").hardlink_to(data / "fifo")
    os.mknod(data / "null", stat.S_IFCHR | 0o666, os.makedev(1, 3))
    os.mknod(data / "block", stat.S_IFBLK | 0o600, os.makedev(240, 70_000))
    with chdir(data), socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    with (data / "sparse").open("wb") as sparse:
        sparse.seek(TERABYTE // 2)
        sparse.write(b"middle")
        sparse.truncate(TERABYTE)
    for path in (data, data / "file", data / "shared/link"):
        os.lchown(path, 999, 3_000_000)
    (data / "file").chmod(0o6755)
    data.chmod(0o2770)
    for path in (data, data / "shared"):
        os.setxattr(path, "system.posix_acl_default", ACL)
        os.setxattr(path, "system.posix_acl_access", ACL)
    os.setxattr(data / "fifo", "system.posix_acl_access", ACL)
    os.setxattr(data / "file", "security.capability", NET_BIND_SERVICE)
    os.setxattr(data / "file", "user.a=b%", b"\0\xff\n")
    os.setxattr(data / "sparse", "user.empty", b"")
    os.setxattr(data / "shared/link", "trusted.note", b"x", follow_symlinks=False)
    os.utime(data / "file", ns=(0, -1_500_000_001))
    os.utime(data, ns=(0, 4_000_000_000_123_456_789))


def metadata(root: Path) -> dict[Path, object]:
    def describe(path: Path) -> object:
        status = path.lstat()
        names = os.listxattr(path, follow_symlinks=False)
        attributes = {name: os.getxattr(path, name, follow_symlinks=False) for name in names}
        target = path.readlink() if path.is_symlink() else None
        return status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns, status.st_rdev, attributes, target

    return {path.relative_to(root): describe(path) for path in (root, *root.rglob("*")) if not path.is_socket()}
