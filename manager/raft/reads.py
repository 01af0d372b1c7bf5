"""Linearizable reads without a log write: ReadIndex, from section 6.4 of the Raft thesis.

A read records the commit index at its arrival. It then waits until a majority has acknowledged a heartbeat sent after
that (proving that there was no other leader in between), and until that index is applied locally. All reads of a tick
share one heartbeat round.
"""

import asyncio
from dataclasses import dataclass, field
from typing import Protocol

from pyswarm.manager.raft.records.rules import ALL_RULES, Rules
from pyswarm.proto.errors import SwarmError, Unavailable

READS_MAX = 16_384
"""Reads that may wait for a majority; one more is refused as unavailable."""


class Rounds(Protocol):
    def begin_round(self) -> int: ...


@dataclass(eq=False)
class Read:
    outcome: "asyncio.Future[int]"
    index: int = 0
    is_asked: bool = False
    round: int = 0
    """0 until a round was begun for it."""


@dataclass
class Reads:
    rules: Rules = ALL_RULES
    _open: dict[Read, None] = field(default_factory=dict)
    """In the order of their arrival."""

    @property
    def are_waiting(self) -> bool:
        return bool(self._open)

    def add(self) -> Read:
        """Raises Unavailable."""
        if len(self._open) >= READS_MAX:
            raise Unavailable("too many reads are waiting", remedy="The managers are overloaded: try again later.")
        read = Read(asyncio.get_running_loop().create_future())
        self._open[read] = None
        return read

    def ask(self, read: Read, index: int) -> None:
        """Set the read index, which is returned once leadership is confirmed."""
        read.index = index
        read.is_asked = True

    def begin(self, rounds: Rounds) -> None:
        """Begin one round for all reads that have none."""
        fresh = [read for read in self._open if read.is_asked and not read.round]
        if fresh:
            number = rounds.begin_round()
            for read in fresh:
                read.round = number

    def settle(self, *, confirmed: int, applied: int) -> None:
        for read in self._open:
            is_confirmed = read.round <= confirmed or not self.rules.confirm_reads
            if read.round and is_confirmed and read.index <= applied and not read.outcome.done():
                read.outcome.set_result(read.index)

    def refuse(self, why: SwarmError) -> None:
        """Fail all pending reads, because this member is no longer the leader."""
        for read in self._open:
            if not read.outcome.done():
                read.outcome.set_exception(why)

    def drop(self, read: Read) -> None:
        """Remove a read whose caller has stopped waiting."""
        read.outcome.cancel()
        self._open.pop(read, None)
