"""Give each source of a mount one spelling, which does not depend on where the project is checked out (pure)."""

import os
import posixpath

from msgspec import Struct

from pyswarm.common.rules.windows import is_windows_path


class ProjectPaths(Struct, frozen=True):
    """`aliases` are the absolute names of the project's directory, which may be reached through a symbolic link."""

    aliases: tuple[str, ...]
    home: str

    def normalize(self, source: str) -> str:
        """Return `data`, `.`, `../data` or `~/data`; or an absolute path that does not lead through the project."""
        text = source.replace(os.sep, "/")
        if text.startswith("/") or is_windows_path(text):
            alias = next((alias for alias in self.aliases if f"{text}/".startswith(f"{alias}/")), None)
            return posixpath.normpath(text) if alias is None else self.normalize(f".{text[len(alias) :]}")
        first, _, rest = text.partition("/")
        path = f"~/{posixpath.normpath(f'./{rest}')}".removesuffix("/.") if first == "~" else posixpath.normpath(text)
        if path.split("/")[0] not in ("~", ".."):
            return path
        return "." if self.absolute(path) == self.absolute(".") else self.below(path, ".") or path

    def join(self, path: str, relative: str) -> str:
        return self.normalize(f"{path}/{relative}")

    def absolute(self, path: str) -> str:
        first, _, rest = path.partition("/")
        if first == "~":
            return posixpath.normpath(posixpath.join(self.home, rest))
        return path if is_windows_path(path) else posixpath.normpath(posixpath.join(self.aliases[0], path))

    def below(self, path: str, parent: str) -> str:
        return path_below(self.absolute(path), self.absolute(parent))


def path_below(path: str, parent: str) -> str:
    """Return `path` relative to `parent` if it lies strictly inside it, and otherwise ""."""
    prefix = parent.rstrip("/") + "/"
    return path[len(prefix) :] if path.startswith(prefix) else ""


def display_path(path: str) -> str:
    """Return a normalized path as a Compose file would have it."""
    return path if path.split("/")[0] in ("", ".", "..", "~") or is_windows_path(path) else f"./{path}"
