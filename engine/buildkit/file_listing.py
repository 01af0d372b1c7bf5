"""File listings of BuildKit's FileSync protocol: Go file modes, filter patterns and path lookup (pure)."""

import posixpath
import stat
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from pyswarm.common.dockerfile.image_config import clean_path
from pyswarm.common.dockerfile.patterns import walk
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

# The bits of Go's fs.FileMode.
_KINDS: Final = {
    0: stat.S_IFREG,
    1 << 31: stat.S_IFDIR,
    1 << 27: stat.S_IFLNK,
    1 << 26: stat.S_IFBLK,
    1 << 26 | 1 << 21: stat.S_IFCHR,
    1 << 25: stat.S_IFIFO,
    1 << 24: stat.S_IFSOCK,
}
_GO_KINDS: Final = {kind: bits for bits, kind in _KINDS.items()}
_KIND_BITS: Final = 1 << 31 | 1 << 27 | 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21
_SPECIAL: Final = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}
_LINKS_MAX: Final = 40
_PATH_BYTES_MAX: Final = 4096
_PATTERNS_BYTES_MAX: Final = 1 << 18
"""Go's gRPC servers accept 1 MiB of headers."""


def unix_mode(mode: int) -> int:
    """Convert a Go file mode. An unknown type becomes a socket, which builds never accept."""
    special = sum(bit for go, bit in _SPECIAL.items() if mode & go)
    return _KINDS.get(mode & _KIND_BITS, stat.S_IFSOCK) | special | mode & 0o777


def go_mode(mode: int) -> int:
    return _GO_KINDS[stat.S_IFMT(mode)] | sum(go for go, bit in _SPECIAL.items() if mode & bit) | mode & 0o777


class FileFilter(NamedTuple):
    """Selects files from a build context.

    `excludes` holds the patterns of its ignore file. `only` holds the paths that the build needs; empty means all.
    """

    excludes: Sequence[str] = ()
    only: Sequence[str] = ()

    @property
    def is_applied_by_client(self) -> bool:
        """Whether `excludes` fits in ASCII headers. If not, the client lists everything and this server filters."""
        return _fit_in_headers(self.excludes)

    def headers(self) -> list[tuple[str, str]]:
        excludes = [_exclude_pattern(pattern) for pattern in self.excludes] if self.is_applied_by_client else []
        paths = [
            "/".join(takewhile(_is_portable_component, clean_path(pattern).split("/")[1:])) for pattern in self.only
        ]
        return [
            *(("exclude-patterns", pattern) for pattern in excludes if pattern not in ("", "!")),
            *(("followpaths", pattern) for pattern in (paths if all(paths) and _fit_in_headers(paths) else ())),
        ]

    def included_indexes(self, files: Sequence[buildkit.Stat]) -> list[int]:
        """Return the indexes of the files that are not ignored."""
        children: dict[str, list[tuple[str, bool]]] = {}
        indexes = {}
        for index, file in enumerate(files):
            path = file.path.decode(errors="surrogateescape")
            directory, _, name = path.rpartition("/")
            if name and path not in indexes:
                indexes[f"{directory}/{name}" if directory else name] = index
                children.setdefault(directory, []).append((name, stat.S_ISDIR(unix_mode(file.mode))))
        return [indexes[path] for path in walk(lambda directory: children.get(directory, ()), without=self.excludes)]


def _fit_in_headers(patterns: Sequence[str]) -> bool:
    is_plain = all(pattern.isascii() and pattern.isprintable() for pattern in patterns)
    return is_plain and sum(len(pattern) + 48 for pattern in patterns) <= _PATTERNS_BYTES_MAX


def _exclude_pattern(pattern: str) -> str:
    mark = "!" if pattern.startswith("!") else ""
    path = clean_path(pattern.removeprefix("!").strip())[1:]
    return mark + (f"\\{path}" if path.startswith("!") else path)


def _is_portable_component(name: str) -> bool:
    """Whether clients always interpret this pattern component as the builder does. If not, request its whole parent."""
    is_special = "**" in name or any(char in name for char in "\\[]!") or name != name.strip()
    return name.isascii() and name.isprintable() and not is_special


def index_of(path: str, files: Sequence[buildkit.Stat]) -> int | None:
    """Return the index of the regular file that a path resolves to. Links stay within the listed directory."""
    indexes: Mapping[bytes, int] = {file.path: index for index, file in enumerate(files)}
    rest, resolved, links = path.encode().split(b"/")[::-1], b"", 0
    while rest and links <= _LINKS_MAX and len(resolved) <= _PATH_BYTES_MAX:
        candidate = posixpath.normpath(posixpath.join(b"/", resolved, rest.pop())).lstrip(b"/")
        if candidate in indexes and stat.S_ISLNK(unix_mode(files[indexes[candidate]].mode)):
            link, links = files[indexes[candidate]].linkname, links + 1
            rest += link.split(b"/")[::-1]
            candidate = b"" if link.startswith(b"/") else resolved
        resolved = candidate
    is_found = not rest and resolved in indexes and stat.S_ISREG(unix_mode(files[indexes[resolved]].mode))
    return indexes[resolved] if is_found else None
