"""Pattern matching for `${a#b}`, `${a%b}` and `${a/b/c}`: `*` matches any text, `?` any character.

A pattern is split into the runs of characters between its stars. Each run is searched for once, so `steps_to_match`
bounds the work.
"""

from collections.abc import Sequence

_Run = Sequence[str | None]
"""None matches any character."""

_STEPS_PER_POSITION = 6


def trimmed(value: str, pattern: str, *, at_end: bool, longest: bool) -> str:
    """Remove the shortest or longest prefix or suffix that a pattern matches."""
    runs = _runs(pattern)
    if at_end:
        value, runs = value[::-1], [run[::-1] for run in reversed(runs)]
    end = _match_end(value, runs, 0, longest=longest) if _matches_at(value, runs[0], 0) else None
    rest = value[end or 0 :]
    return rest[::-1] if at_end else rest


def replaced(value: str, pattern: str, replacement: str, *, everywhere: bool) -> str:
    """Replace the first longest match of a pattern, or all matches, with `replacement`."""
    runs = _runs(pattern)
    parts, at = [], 0
    while pattern and (start := _find(value, runs[0], range(at, len(value) + 1))) is not None:
        end = _match_end(value, runs, start, longest=True)
        if end is None:
            break
        parts += [value[at:start], replacement]
        at = end
        if not everywhere or at == len(value):
            break
    return "".join(parts) + value[at:]


def steps_to_match(value: str, pattern: str, *, is_anchored: bool) -> int:
    """Return an upper bound on the characters compared. `is_anchored` is true for trimming and false for replacing."""
    runs = _runs(pattern)
    positions = 1 if is_anchored and len(runs) == 1 else len(value) + len(runs)
    return positions * (max(map(len, runs)) + _STEPS_PER_POSITION)


def _runs(pattern: str) -> list[_Run]:
    runs: list[list[str | None]] = [[]]
    letters = iter(pattern)
    for letter in letters:
        if letter == "*":
            runs.append([])
        else:
            runs[-1].append(next(letters, "\\") if letter == "\\" else None if letter == "?" else letter)
    return list(runs)


def _match_end(value: str, runs: Sequence[_Run], start: int, *, longest: bool) -> int | None:
    """Return the end of the match whose first run is at `start`, or None if the other runs do not match."""
    at = start + len(runs[0])
    for number, run in enumerate(runs[1:], start=2):
        positions = range(at, len(value) + 1)
        position = _find(value, run, positions[::-1] if longest and number == len(runs) else positions)
        if position is None:
            return None
        at = position + len(run)
    return at


def _find(value: str, run: _Run, positions: range) -> int | None:
    return next((at for at in positions if _matches_at(value, run, at)), None)


def _matches_at(value: str, run: _Run, at: int) -> bool:
    return at + len(run) <= len(value) and all(letter in (None, value[at + i]) for i, letter in enumerate(run))
