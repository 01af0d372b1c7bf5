"""Collect the warnings about a stack's files, and merge those of the same kind into one line (pure)."""

from itertools import islice
from typing import Final, NamedTuple

from pyswarm.cli.compose.document import FilePosition

_MAX_OTHER_SUBJECTS: Final = 8


class _Kind(NamedTuple):
    """A warning's text before and after its subject. Warnings that differ only in their subject are merged."""

    noun: str
    predicate: str


class Warnings:
    """A warning reads `FILE:LINE:COLUMN: [NOUN] SUBJECT PREDICATE`; its subject is a key's path or a name."""

    def __init__(self) -> None:
        self._subjects: dict[_Kind, dict[str, FilePosition]] = {}

    def add(self, location: FilePosition, subject: str, predicate: str, *, noun: str = "") -> None:
        self._subjects.setdefault(_Kind(noun, predicate), {}).setdefault(subject, location)

    def ignore(self, location: FilePosition, subject: str, reason: str) -> None:
        self.add(location, subject, f"is ignored: {reason}")

    def lines(self) -> tuple[str, ...]:
        """Return a line for each kind: its first occurrence, and the other subjects that it concerns."""
        return tuple(_line(kind, subjects) for kind, subjects in self._subjects.items())


def _line(kind: _Kind, subjects: dict[str, FilePosition]) -> str:
    first, *others = islice(subjects, 1 + _MAX_OTHER_SUBJECTS)
    line = f"{subjects[first]}: {' '.join(filter(None, (kind.noun, first, kind.predicate)))}"
    if not others:
        return line
    omitted = len(subjects) - 1 - len(others)
    names = ", ".join(other.removesuffix(":") for other in others)
    return f"{line} (also {names}{f' and {omitted} more' if omitted else ''})"
