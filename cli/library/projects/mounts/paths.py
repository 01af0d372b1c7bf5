"""Give each source of a mount one spelling, which does not depend on where the project is checked out (no I/O)."""

import os
import posixpath
import unicodedata
from collections.abc import Iterable, Mapping
from itertools import accumulate

from msgspec import Struct, field
from msgspec.structs import replace

from pyswarm.common.rules.node_support.windows import is_windows_path


class ProjectPaths(Struct, frozen=True):
    """`aliases` are the absolute names of the project's directory, which may be reached through a symbolic link.

    `ignores_case` describes its file system, as usually on Windows and macOS. See `with_spellings` for `spellings`.
    """

    aliases: tuple[str, ...]
    home: str
    ignores_case: bool = False
    spellings: Mapping[str, str] = field(default_factory=dict)

    def with_spellings(self, paths: Iterable[str]) -> "ProjectPaths":
        """Choose one spelling for each folder that these normalized paths spell in several ways, in whatever order."""
        local = (path for path in paths if self.ignores_case and not (path.startswith("/") or is_windows_path(path)))
        folders = sorted(folder for path in local for folder in accumulate(path.split("/"), posixpath.join))
        return replace(self, spellings={folder.lower(): posixpath.basename(folder) for folder in folders})

    def normalize(self, source: str) -> str:
        """Return `data`, `.`, `../data` or `~/data`; or an absolute path that does not lead through the project."""
        text = source.replace(os.sep, "/")
        if text.startswith("/") or is_windows_path(text):
            alias = next(
                (alias for alias in self.aliases if self._fold(f"{text}/").startswith(self._fold(f"{alias}/"))), None
            )
            return posixpath.normpath(text) if alias is None else self.normalize(f".{text[len(alias) :]}")
        first, _, rest = text.partition("/")
        path = f"~/{posixpath.normpath(f'./{rest}')}".removesuffix("/.") if first == "~" else posixpath.normpath(text)
        if path.split("/")[0] in ("~", ".."):
            is_project = self._fold(self.absolute(path)) == self._fold(self.absolute("."))
            path = "." if is_project else self.below(path, ".") or path
        folders = accumulate(path.split("/"), posixpath.join)
        return "/".join(self.spellings.get(folder.lower(), posixpath.basename(folder)) for folder in folders)

    def join(self, path: str, relative: str) -> str:
        return self.normalize(f"{path}/{relative}")

    def absolute(self, path: str) -> str:
        first, _, rest = path.partition("/")
        if first == "~":
            return posixpath.normpath(posixpath.join(self.home, rest))
        return path if is_windows_path(path) else posixpath.normpath(posixpath.join(self.aliases[0], path))

    def below(self, path: str, parent: str) -> str:
        absolute = self.absolute(path)
        names = path_below(self._fold(absolute), self._fold(self.absolute(parent)))
        return "/".join(absolute.split("/")[-len(names.split("/")) :]) if names else ""

    def key(self, path: str) -> str:
        """Return the same text for all names of one path."""
        return self._fold(self.absolute(path)).rstrip("/")

    def parent_keys(self, path: str) -> list[str]:
        """Return the keys of all paths that this one is `below`, outermost first."""
        return [*accumulate(self.key(path).split("/")[:-1], "{}/{}".format)]

    def _fold(self, path: str) -> str:
        return path.lower() if self.ignores_case else path


class PathIndex:
    """Finds the paths of a set that enclose a given one, without looking at the others."""

    def __init__(self, project_paths: ProjectPaths, paths: Iterable[str] = ()) -> None:
        self._project_paths = project_paths
        self._by_key: dict[str, list[str]] = {}
        for path in paths:
            self.add(path)

    def add(self, path: str) -> None:
        self._by_key.setdefault(self._project_paths.key(path), []).append(path)

    def enclosing(self, path: str) -> list[str]:
        """Return the paths that `path` is below, outermost first."""
        return [parent for key in self._project_paths.parent_keys(path) for parent in self._by_key.get(key, ())]


def fold_spelling(path: str) -> str:
    """Return the same text for all spellings that a file system may take for one: in any case, composed or not."""
    return unicodedata.normalize("NFC", path).casefold()


def path_below(path: str, parent: str) -> str:
    """Return `path` relative to `parent` if it lies strictly inside it, and otherwise ""."""
    prefix = parent.rstrip("/") + "/"
    return path[len(prefix) :] if path.startswith(prefix) else ""


def display_path(path: str) -> str:
    """Return a normalized path as a Compose file would have it."""
    return path if path.split("/")[0] in ("", ".", "..", "~") or is_windows_path(path) else f"./{path}"
