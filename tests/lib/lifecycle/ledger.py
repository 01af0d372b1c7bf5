"""Which rows the site must have, and which of them survive the loss of its volume (pure).

It knows only what a user could know: when each row was acknowledged, and which commands succeeded. Its answer is a
lower bound, so the cluster may keep more.
"""

from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True)
class Source:
    """A backup, snapshot, standby or retained copy. It has the rows that the volume had at the time `at`."""

    name: str
    at: float
    rows: frozenset[int]


class Ledger:
    """One thread acknowledges rows while another one asks."""

    def __init__(self) -> None:
        self._acknowledged: list[tuple[float, int]] = []
        self._given_up: set[int] = set()
        self.required_of = "every acknowledged row"

    def acknowledge(self, row: int, *, at: float) -> None:
        self._acknowledged.append((at, row))

    @property
    def acknowledged(self) -> int:
        return len(self._acknowledged)

    def source(self, name: str, *, at: float) -> Source:
        """Describe data that was copied from the volume no earlier than `at`."""
        return Source(name, at, self._rows_before(at) - self._given_up)

    def missing(self, stored: frozenset[int], *, read_at: float) -> list[int]:
        """Return the required rows that a read lacks, which began at `read_at`."""
        return sorted(self._rows_before(read_at) - self._given_up - stored)

    def accept(self, stored: frozenset[int]) -> None:
        """Require again the rows that turned out to be there."""
        self._given_up -= stored
        self.required_of = "every acknowledged row"

    def restore(self, source: Source, *, at: float) -> None:
        """The user has replaced the data on purpose, by the time `at`."""
        self._given_up = set(self._rows_before(at) - source.rows)
        self.required_of = f"the rows of {source.name}"

    def lose_volume(self, survivors: Iterable[Source], *, at: float) -> None:
        """Give up the rows that the newest surviving source does not have."""
        newest = max(survivors, key=lambda source: source.at)
        self._given_up |= self._rows_before(at) - newest.rows
        self.required_of = f"the rows of {newest.name}, the newest data that was left"

    def _rows_before(self, at: float) -> frozenset[int]:
        return frozenset(row for acknowledged_at, row in list(self._acknowledged) if acknowledged_at < at)
