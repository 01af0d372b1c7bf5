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
"""How many reads may wait for a majority. Further reads fail with Unavailable."""


class Rounds(Protocol):
    def begin_round(self) -> int: ...


@dataclass(eq=False)
class Read:
    outcome: "asyncio.Future[int]"
    index: int = 0
    has_index: bool = False
    round: int = 0
    """The heartbeat round that must confirm this read; 0 until that round has begun."""


@dataclass
class Reads:
    rules: Rules = ALL_RULES
    _pending: dict[Read, None] = field(default_factory=dict)
    """In the order of their arrival."""

    @property
    def are_waiting(self) -> bool:
        return bool(self._pending)

    def add(self) -> Read:
        """Raises Unavailable."""
        if len(self._pending) >= READS_MAX:
            raise Unavailable("too many reads are waiting", remedy="The managers are overloaded: try again later.")
        read = Read(asyncio.get_running_loop().create_future())
        self._pending[read] = None
        return read

    def set_index(self, read: Read, index: int) -> None:
        """Set the read index, which is returned once leadership is confirmed."""
        read.index = index
        read.has_index = True

    def begin(self, rounds: Rounds) -> None:
        """Begin one round for all reads that have none."""
        new_reads = [read for read in self._pending if read.has_index and not read.round]
        if new_reads:
            number = rounds.begin_round()
            for read in new_reads:
                read.round = number

    def settle(self, *, confirmed: int, applied: int) -> None:
        for read in self._pending:
            is_confirmed = read.round <= confirmed or not self.rules.confirm_reads
            if read.round and is_confirmed and read.index <= applied and not read.outcome.done():
                read.outcome.set_result(read.index)

    def refuse(self, error: SwarmError) -> None:
        """Fail all pending reads, because this member is no longer the leader."""
        for read in self._pending:
            if not read.outcome.done():
                read.outcome.set_exception(error)

    def drop(self, read: Read) -> None:
        """Remove a read whose caller has stopped waiting."""
        read.outcome.cancel()
        self._pending.pop(read, None)
