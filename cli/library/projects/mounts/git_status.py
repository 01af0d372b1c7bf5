"""Tell which files git tracks or ignores, by reading the index and the ignore files.

The git program is not used, so the answers are the same on a machine that lacks it. The user's global ignore file is
not read for the same reason. Without a repository, `.gitignore` files still count, and nothing is tracked.

The rules are not left to pathspec. Its version 1.1 takes 8 s to match one name against `*a*a*a*a*a*a*a*b`, and does not
ignore what git ignores for `[[:digit:]]` or `a/***/b`, so those files would be uploaded.
"""

import os
import re
import unicodedata
from pathlib import Path
from typing import NamedTuple

import webencodings
from msgspec import Struct

from pyswarm.cli.library.projects.mounts.git_index import read_index
from pyswarm.common.dockerfile.patterns import matches
from pyswarm.proto.errors import FailedPrecondition

_ANY_DEPTH = "**"
_CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "digit": "0-9",
    "lower": "a-z",
    "upper": "A-Z",
    "xdigit": "0-9A-Fa-f",
}


class NameFolding(Struct, frozen=True):
    """A repository's `core.ignoreCase` and `core.precomposeUnicode`, which git sets to suit the file system."""

    ignores_case: bool = False
    precomposes: bool = False

    def fold(self, text: str) -> str:
        text = unicodedata.normalize("NFC", text) if self.precomposes else text
        return text.lower() if self.ignores_case else text


class TrackedPaths(Struct, frozen=True):
    folded: frozenset[str] = frozenset()
    folding: NameFolding = NameFolding()

    def __contains__(self, path: str) -> bool:
        return self.folding.fold(path) in self.folded


class IgnoreRule(NamedTuple):
    """A line of the ignore file in the directory `base`, which ends with a slash.

    `suffix` is the literal end of the last component, which rules out most paths quickly.
    """

    base: str
    components: tuple[str, ...]
    suffix: str
    is_negated: bool
    is_for_directories: bool

    def matches(self, path: str) -> bool:
        names = path[len(self.base) :].split("/")
        if not matches(names[-1], self.components[-1]):
            return False
        consumed = {0}
        for component in self.components[:-1]:
            if component == _ANY_DEPTH:
                consumed = set(range(min(consumed, default=len(names)), len(names)))
            else:
                consumed = {count + 1 for count in consumed if count < len(names) and matches(names[count], component)}
        return len(names) - 1 in consumed


class IgnoreState(NamedTuple):
    """Whether a path is ignored, and the rules of the directories above it."""

    is_ignored: bool = False
    rules: tuple[IgnoreRule, ...] = ()
    folding: NameFolding = NameFolding()

    def entering(self, directory: Path) -> "IgnoreState":
        """Add the rules of the directory that this state describes."""
        if self.is_ignored:
            return self
        return self._replace(rules=self.rules + _read_rules(directory, ".gitignore", self.folding))

    def of_entry(self, path: str, *, is_directory: bool) -> "IgnoreState":
        """Return the state of an entry of the entered directory. `path` is absolute, with forward slashes."""
        if self.is_ignored or not self.rules:
            return self
        path = self.folding.fold(path)
        for rule in reversed(self.rules):
            if path.endswith(rule.suffix) and (is_directory or not rule.is_for_directories) and rule.matches(path):
                return self._replace(is_ignored=not rule.is_negated)
        return self


class GitStatus:
    """Answers for the paths that a project mounts. All paths are absolute and free of symbolic links."""

    def __init__(self, project_directory: Path) -> None:
        self._project = project_directory
        self._tracked: dict[Path, TrackedPaths] = {}

    def tracked_paths(self, path: Path) -> TrackedPaths:
        """Return the tracked files of the repository that contains `path`, and their directories.

        Raises FailedPrecondition if the index cannot be read: a guess would upload the wrong files.
        """
        root = _repository_of(path)
        if root is None:
            return TrackedPaths()
        if root not in self._tracked:
            self._tracked[root] = _read_tracked(root)
        return self._tracked[root]

    def is_versioned(self, path: Path, tracked: TrackedPaths) -> bool:
        """Whether the repository has any of the project, or of a path outside it. It may just hold a home directory."""
        return (
            self._project if path.is_relative_to(self._project) else path
        ).as_posix() in tracked or path.as_posix() in tracked

    def ignore_state(self, path: Path, *, is_directory: bool) -> IgnoreState:
        is_in_project = path.is_relative_to(self._project)
        root = _repository_of(path) or (self._project if is_in_project else path)
        if is_in_project and self._project.is_relative_to(root) and _state_below(root, self._project, True).is_ignored:
            root = self._project  # the project is no part of that repository, which may hold a home directory
        return _state_below(root, path, is_directory)


def _state_below(root: Path, path: Path, is_directory: bool) -> IgnoreState:
    folding = _folding_of(_read_config(root))
    state, current = IgnoreState(rules=_read_rules(root, ".git/info/exclude", folding), folding=folding), root
    for name in path.relative_to(root).parts:
        state, current = state.entering(current), current / name
        state = state.of_entry(current.as_posix(), is_directory=is_directory or current != path)
    return state


def _repository_of(path: Path) -> Path | None:
    return next((parent for parent in (path, *path.parents) if os.path.exists(parent / ".git")), None)


def _read_optional(path: Path) -> bytes:
    """Return nothing for a file that cannot be read. Git does the same with an ignore file."""
    try:
        return path.read_bytes() if path.is_file() else b""
    except OSError:
        return b""


def _read_rules(directory: Path, name: str, folding: NameFolding) -> tuple[IgnoreRule, ...]:
    if not (content := _read_optional(directory / name)):
        return ()
    # PowerShell's `>` writes UTF-16. Git finds no rules in that, but the files that it names must not be uploaded.
    text, _ = webencodings.decode(content, "utf-8", errors="replace")
    lines = folding.fold(text).splitlines()
    base = folding.fold(directory.as_posix()).rstrip("/") + "/"
    return tuple(rule for line in lines if (rule := _parse_rule(base, line)) is not None)


def _parse_rule(base: str, line: str) -> IgnoreRule | None:
    text = line.rstrip(" ")
    if text.endswith("\\") and text != line:
        text += " "
    glob = text.removeprefix("!").removesuffix("/")
    if not glob or text.startswith("#"):
        return None
    glob = re.sub(r"\[:([a-z]{5,6}):\]", lambda match: _CLASSES.get(match[1], match[0]), glob)
    glob = re.sub(r"\*{3,}", _ANY_DEPTH, glob)
    components = tuple(glob.removeprefix("/").split("/")) if "/" in glob else (_ANY_DEPTH, glob)
    if components[-1] == _ANY_DEPTH:
        components += ("*",)  # it matches what is inside a directory, but not the directory
    suffix = components[-1][max(map(components[-1].rfind, "*?]\\")) + 1 :]
    return IgnoreRule(base, components, suffix, text.startswith("!"), text.endswith("/"))


def _read_tracked(root: Path) -> TrackedPaths:
    config, index = _read_config(root), _git_directory(root) / "index"
    is_sha256, folding = re.search(rb"(?i)objectformat\s*+=\s*+sha256", config) is not None, _folding_of(config)
    try:
        # A repository has no index until the first `git add`.
        names = read_index(index, algorithm="sha256" if is_sha256 else "sha1") if index.exists() else []
    except (OSError, ValueError) as error:
        raise FailedPrecondition(
            f"failed to read git's index {index}, which decides what is uploaded: {error}",
            remedy="Make it readable. If it is damaged, move it aside and run `git reset`, which keeps your files.",
        ) from error

    prefix, paths = folding.fold(root.as_posix()).rstrip("/"), set()
    for name in names:
        path = f"{prefix}/{folding.fold(os.fsdecode(name))}"
        while len(path) >= len(prefix) and path not in paths:
            paths.add(path)
            path = path.rpartition("/")[0]
    return TrackedPaths(frozenset(paths), folding)


def _git_directory(root: Path) -> Path:
    link = _read_optional(root / ".git")  # a file in a submodule or a linked working tree
    return root / (os.fsdecode(link).removeprefix("gitdir:").strip() if link else ".git")


def _read_config(root: Path) -> bytes:
    directory = _git_directory(root)
    return _read_optional(directory / os.fsdecode(_read_optional(directory / "commondir")).strip() / "config")


def _folding_of(config: bytes) -> NameFolding:
    lines = {b"".join(line.split()) for line in config.lower().splitlines()}
    return NameFolding(b"ignorecase=true" in lines, b"precomposeunicode=true" in lines)
