"""Match path patterns: those of `.dockerignore`, of `--exclude`, and of the sources of COPY.

The syntax is Go's: `*`, `?`, `[a-z]` and `[^a]` within a name, and `**` for any number of directories. A tree is
matched name by name while it is walked, so each file is tested only against patterns that can still match.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from pyswarm.common.dockerfile.image_config import clean_path
from pyswarm.proto.errors import InvalidArgument

PATTERNS_MAX = 10_000
PATTERN_CHARACTERS_MAX = 4096
IGNORE_FILE_CHARACTERS_MAX = 1024 * 1024
STEPS_PER_PATH_MAX = 5000
"""The limit on the average number of patterns tried per path, beyond an allowance of `_INITIAL_STEPS`."""

_INITIAL_STEPS = 500_000
_LIMIT_REMEDY = "Name directories instead of their files, and use `**` only where it is needed."
_ANY_DEPTH = "**"
Children = Callable[[str], Iterable[tuple[str, bool]]]
"""Lists a directory ("" is the root) as (name, is a directory) pairs."""


def has_wildcard(pattern: str) -> bool:
    return any(letter in pattern for letter in "*?[")


def matches(name: str, pattern: str) -> bool:
    """Whether a path component matches a pattern component."""
    return fnmatchcase(name, _for_fnmatch(pattern))


def _for_fnmatch(pattern: str) -> str:
    parts, letters, is_in_class = [], iter(pattern), False
    for letter in letters:
        if letter == "\\":
            escaped = next(letters, "\\")
            parts.append(f"[{escaped}]" if escaped in "*?[" and not is_in_class else escaped)
        elif letter == "^" and is_in_class and parts[-1] == "[":
            parts.append("!")
        else:
            is_in_class = letter == "[" or (is_in_class and letter != "]")
            parts.append(letter)
    return "".join(parts)


def ignore_patterns(text: str) -> list[str]:
    """Return the patterns of an ignore file. Raises InvalidArgument for one that would silently ignore nothing."""
    if "\0" in text:
        raise InvalidArgument(
            ".dockerignore contains a NUL character, so it would exclude no files",
            remedy="Save it as UTF-8. PowerShell's `>` writes UTF-16.",
        )
    if len(text) > IGNORE_FILE_CHARACTERS_MAX:
        raise InvalidArgument(
            f".dockerignore is longer than {IGNORE_FILE_CHARACTERS_MAX:,} characters", remedy=_LIMIT_REMEDY
        )
    patterns: list[str] = []
    lines = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n").split("\n")
    for number, line in enumerate(lines, start=1):
        if not line or line.startswith("#") or line.strip() in ("", "!"):
            continue
        if len(line) > PATTERN_CHARACTERS_MAX or len(patterns) == PATTERNS_MAX:
            limits = f"{PATTERNS_MAX:,} patterns of at most {PATTERN_CHARACTERS_MAX:,} characters each"
            raise InvalidArgument(f".dockerignore:{number}: the limit is {limits}", remedy=_LIMIT_REMEDY)
        patterns.append(line.strip())
    return patterns


class State(NamedTuple):
    """The match state at a path.

    `last` is the last pattern that matched it or a parent directory (-1 for none). `pending` holds the patterns that
    may match below it, each with the number of its names consumed so far.
    """

    last: int
    pending: frozenset[tuple[int, int]]


class Patterns:
    """An ordered list of patterns. The last match wins, and a pattern that begins with `!` is an exception."""

    def __init__(self, patterns: Sequence[str]) -> None:
        self._is_negated = [pattern.startswith("!") for pattern in patterns]
        self._names = [_names(pattern.removeprefix("!").strip()) for pattern in patterns]
        self._wildcards = {name for names in self._names for name in names if has_wildcard(name)}
        self._steps_left = _INITIAL_STEPS
        self.top = self._make_state(-1, ((number, 0) for number, names in enumerate(self._names) if names))

    def below(self, state: State, name: str, *, keep_overridden: bool = False) -> State:
        """Return the state of a directory's entry. `keep_overridden` also keeps patterns that a later one overrides.

        Raises InvalidArgument when the patterns take too long to match.
        """
        self._steps_left += STEPS_PER_PATH_MAX - len(state.pending)
        if self._steps_left < 0:
            raise InvalidArgument(
                f"the patterns of .dockerignore or COPY take more than {STEPS_PER_PATH_MAX:,} steps for each file",
                remedy=_LIMIT_REMEDY,
            )
        if not state.pending:
            return state
        advanced = []
        for number, consumed in state.pending:
            component = self._names[number][consumed]
            if component == _ANY_DEPTH:
                advanced += [(number, consumed), (number, consumed + 1)]
            elif fnmatchcase(name, component) if component in self._wildcards else name == component:
                advanced.append((number, consumed + 1))
        return self._make_state(state.last, advanced, keep_overridden)

    def _make_state(self, last: int, positions: Iterable[tuple[int, int]], keep_overridden: bool = False) -> State:
        pending = set()
        for number, consumed in positions:
            names = self._names[number]
            if consumed == len(names):
                last = max(last, number)
                continue
            pending.add((number, consumed))
            if names[consumed] == _ANY_DEPTH and consumed + 1 < len(names):
                pending.add((number, consumed + 1))
        return State(last, frozenset(position for position in pending if keep_overridden or position[0] > last))

    def is_matched(self, state: State) -> bool:
        return state.last >= 0 and not self._is_negated[state.last]

    def matches_prefix(self, state: State) -> bool:
        """Whether this path matches a prefix of a pattern, with no `**` in that prefix."""
        return any(_ANY_DEPTH not in self._names[number][: consumed + 1] for number, consumed in state.pending)

    def may_change(self, state: State) -> bool:
        """Whether a path below may match differently than the directory itself."""
        return any(self._is_negated[number] == self.is_matched(state) for number, _ in state.pending)


def _names(pattern: str) -> list[str]:
    names: list[str] = []
    for name in filter(None, clean_path(pattern).split("/")):
        if name.startswith(_ANY_DEPTH) and names[-1:] != [_ANY_DEPTH]:
            names.append(_ANY_DEPTH)
        if name.strip("*") or name == "*":
            names.append(_for_fnmatch(name))
    return names


def walk(children: Children, *, without: Sequence[str] = (), only: Sequence[str] = ()) -> Iterator[str]:
    """Yield the paths of a tree, parents first, except those that match `without`.

    If `only` is given, yield just what it matches. A directory is included if something in it is, and so is a
    non-directory whose path is a prefix of a pattern in `only`.
    """
    exclude = Patterns(without)
    include = Patterns([f"/{glob}" for glob in only] if only and "/" not in map(clean_path, only) else [_ANY_DEPTH])
    stack = [("", exclude.top, include.top, iter(children("")))]
    yielded = 1  # how many directories in `stack` have been yielded
    while stack:
        directory, parent_state, include_parent, entries = stack[-1]
        name, is_directory = next(entries, ("", False))
        if not name:
            stack.pop()
            yielded = min(yielded, len(stack))
            continue
        path = f"{directory}/{name}" if directory else name
        state, include_state = exclude.below(parent_state, name), include.below(include_parent, name)
        is_included = include.is_matched(include_state) or (not is_directory and include.matches_prefix(include_state))
        is_selected = is_included and not exclude.is_matched(state)
        if is_selected:
            yield from (frame[0] for frame in stack[yielded:])
            yielded = len(stack)
            yield path
        is_pruned = exclude.is_matched(state) and not exclude.may_change(state)
        if is_directory and not is_pruned and (include.is_matched(include_state) or include_state.pending):
            stack.append((path, state, include_state, iter(children(path))))
            yielded += is_selected


def matches_at_or_below(paths: Iterable[str], only: Sequence[str]) -> bool:
    """Whether a pattern names one of the paths or something below it. Matching only a parent does not count."""
    patterns = Patterns([f"/{glob}" for glob in only if clean_path(glob) != "/"])
    for path in paths:
        *directories, name = path.split("/")
        state = patterns.top
        for directory in directories:
            state = State(-1, patterns.below(state, directory, keep_overridden=True).pending)
        state = patterns.below(state, name, keep_overridden=True)
        if patterns.is_matched(state) or state.pending:
            return True
    return False
