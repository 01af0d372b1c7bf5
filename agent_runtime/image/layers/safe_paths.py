"""Path traversal protection: confine archive entries to one directory, whatever their names and symlinks.

Paths are lists of components. They are walked from the directory's descriptor, one component at a time. Symlinks on the
way are resolved as if that directory were `/`, as they would be in the container; the last component is never followed.
`extract.py` decides what is written there.
"""

import os
import stat
from collections import deque
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import NamedTuple, Self

from pyswarm.agent_runtime.image.layers.file_ops import is_whiteout, make_directory
from pyswarm.proto.errors import InvalidArgument

LINKS_FOLLOWED_MAX = 40
DEPTH_MAX = 256
"""Maximum nesting of directories. Linux does not limit a tree's depth, but a deeper tree could not be removed."""

_DIRECTORY = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


class BadLayer(InvalidArgument):
    """A layer that is malicious or corrupt."""

    code = "bad-layer"
    remedy = "The image or archive is broken or malicious: get an intact copy, or build it again. Nothing was stored."


def parts_of(path: str) -> list[str]:
    """Return the components of a path; `..` goes up, but never above the directory."""
    parts: list[str] = []
    for part in path.split("/"):
        if part == "..":
            if parts:
                parts.pop()
        elif part not in ("", "."):
            parts.append(part)
    return parts


class EntryLocation(NamedTuple):
    """Location of an entry: an open parent directory and a name in it. `path` leads there without any symlink."""

    parent: int
    name: str
    path: tuple[str, ...]


@contextmanager
def parent_of(root: int, parts: list[str], *, create: bool) -> Iterator[tuple[int, str]]:
    """Yield (descriptor of the directory that holds the last component, that component).

    With `create`, missing directories on the way are made. Raises BadLayer, FileNotFoundError.
    """
    assert parts, "the directory itself has no parent that may be touched"
    with closing(_Walk(root)) as walk:
        walk.descend(parts[:-1], create=create)
        yield walk.current, parts[-1]


class DirectoryCursor:
    """Resolves and creates the parent directories of entries below an extraction root. Use as a context manager.

    The path to the last directory stays open, since the next entry is usually in or near it. Errors speak of
    a layer only if `is_layer`.
    """

    def __init__(self, root: int, *, is_layer: bool = True) -> None:
        self._is_layer = is_layer
        self.implied: set[tuple[str, ...]] = {()}
        """Paths of directories that have no entry of their own. They inherit their metadata from lower layers."""
        self._root = root
        self._last: tuple[list[str], _Walk] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.reset()

    def locate(self, parts: list[str]) -> EntryLocation:
        """Return an entry's location, valid until the next call. Raises BadLayer."""
        assert parts, "the directory itself has no parent that may be touched"
        directory = parts[:-1]
        if self._last is None or self._last[0] != directory:
            self._go_to(directory)
        assert self._last is not None
        walk = self._last[1]
        return EntryLocation(walk.current, parts[-1], (*walk.path, parts[-1]))

    def _go_to(self, directory: list[str]) -> None:
        walk = _Walk(self._root, is_layer=self._is_layer) if self._last is None else self._last[1]
        self._last = directory, walk
        try:
            walk.descend(walk.rewind_to_common_parent(directory), create=True)
        except BaseException:
            self.reset()
            raise
        self.implied |= walk.implied
        walk.implied.clear()

    def reset(self) -> None:
        """Drop the cached path, because a directory on it may have been removed."""
        if self._last is not None:
            self._last[1].close()
            self._last = None


class _Walk:
    """A path walked down from a directory, with the descriptors opened along it."""

    def __init__(self, root: int, *, is_layer: bool = True) -> None:
        self._root = root
        self._place = " in the layer" if is_layer else ""
        self._opened: list[tuple[str, int]] = []
        """The directories from the root to here, and their names."""
        self._to_close: list[int] = []
        """Descriptors of directories that were left through `..`."""
        self.implied: set[tuple[str, ...]] = set()

    @property
    def current(self) -> int:
        return self._opened[-1][1] if self._opened else self._root

    @property
    def path(self) -> tuple[str, ...]:
        return tuple(name for name, _ in self._opened)

    def close(self) -> None:
        for descriptor in (*self._to_close, *(descriptor for _, descriptor in self._opened)):
            os.close(descriptor)
        self._to_close, self._opened = [], []

    def rewind_to_common_parent(self, parts: list[str]) -> list[str]:
        """Go up to the deepest directory shared with the path `parts`, and return the rest of that path."""
        shared = 0
        while shared < min(len(parts), len(self._opened)) and parts[shared] == self._opened[shared][0]:
            shared += 1
        self._to_close += [descriptor for _, descriptor in self._opened[shared:]]
        del self._opened[shared:]
        while self._to_close:
            os.close(self._to_close.pop())
        return parts[shared:]

    def descend(self, parts: list[str], *, create: bool) -> None:
        pending, links = deque(parts), 0
        while pending:
            part = pending.popleft()
            if part in ("", "."):
                continue
            if part == "..":
                if self._opened:
                    self._to_close.append(self._opened.pop()[1])
                continue
            if self._enter(part, create=create):
                if len(self._opened) >= DEPTH_MAX:
                    raise BadLayer(f"directories are nested more than {DEPTH_MAX} deep{self._place}")
                continue
            links += 1
            if links > LINKS_FOLLOWED_MAX:
                raise BadLayer(f"too many symbolic links on a path{self._place}")
            target = os.readlink(part, dir_fd=self.current)
            if target.startswith("/"):
                self._to_close += [descriptor for _, descriptor in self._opened]
                self._opened = []
            pending.extendleft(reversed(target.split("/")))

    def _enter(self, name: str, *, create: bool) -> bool:
        """Enter a directory, creating it if needed. Return False for a symlink."""
        parent = self.current
        try:
            descriptor = os.open(name, _DIRECTORY, dir_fd=parent)
        except FileNotFoundError:
            if not create:
                raise
            make_directory(parent, name)
            self.implied.add((*self.path, name))
            descriptor = os.open(name, _DIRECTORY, dir_fd=parent)
        except NotADirectoryError:
            mode = os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode
            if stat.S_ISLNK(mode):
                return False
            if not (create and is_whiteout(parent, name)):
                raise BadLayer(f"{name} is used as a directory{self._place} but is not one") from None
            make_directory(parent, name)  # the whiteout hides the lower layers, so this directory is new
            descriptor = os.open(name, _DIRECTORY, dir_fd=parent)
        self._opened.append((name, descriptor))
        return True
