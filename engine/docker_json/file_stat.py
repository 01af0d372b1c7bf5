"""Docker's stat JSON for a file in a container, with the mode bits of Go's `io/fs.FileMode`."""

import posixpath
import stat
from typing import Any, Final

from pyswarm.common.docker_api.times import rfc3339_of_nanoseconds
from pyswarm.proto.v1 import runtime_pb2 as pb

_KINDS: Final = {
    stat.S_IFDIR: 1 << 31, stat.S_IFLNK: 1 << 27, stat.S_IFBLK: 1 << 26, stat.S_IFCHR: 1 << 26 | 1 << 21,
    stat.S_IFIFO: 1 << 25, stat.S_IFSOCK: 1 << 24,
}  # fmt: skip
_BITS: Final = {stat.S_ISUID: 1 << 23, stat.S_ISGID: 1 << 22, stat.S_ISVTX: 1 << 20}


def stat_json(path: str, file_stat: pb.FileStat) -> dict[str, Any]:
    """Return the stat JSON. The name comes from `path` without normalization, so `/etc/.` has the name "."."""
    special = sum(go_bit for unix_bit, go_bit in _BITS.items() if file_stat.mode & unix_bit)
    return {
        "name": posixpath.basename(path.rstrip("/")) or "/",
        "size": file_stat.size_bytes,
        "mode": file_stat.mode & 0o777 | special | _KINDS.get(stat.S_IFMT(file_stat.mode), 0),
        "mtime": rfc3339_of_nanoseconds(file_stat.modified_ns),
        "linkTarget": file_stat.link_target,
    }
