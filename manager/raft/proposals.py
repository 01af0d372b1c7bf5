"""Track proposals that are queued or in flight, and batch them into log entries.

All queued proposals go into one entry (group commit), and only a few entries are in flight at once, so entries grow
under load. Every proposal has one of three outcomes: committed, rejected (nothing was proposed), or unknown.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec import Struct

from pyswarm.manager.raft.records.rules import ALL_RULES, Rules
from pyswarm.proto.errors import NotLeader, OutcomeUnknown, SwarmError, Unavailable

INFLIGHT_ENTRIES_MAX = 2

Result = tuple[int, bytes]


class Proposal(Struct, eq=False):
    payload: bytes
    outcome: "asyncio.Future[Result]"
    deadline: float
    """On the monotonic clock."""


@dataclass
class Proposals:
    """The proposal queue. The engine's step submits `next_batches` to the core and reports each outcome here."""

    entry_bytes_max: int
    entry_proposals_max: int
    rules: Rules = ALL_RULES
    waiting: deque[Proposal] = field(default_factory=deque)
    _in_flight: list[list[Proposal]] = field(default_factory=list)

    @property
    def is_idle(self) -> bool:
        return not self._in_flight

    def next_batches(self) -> Sequence[list[Proposal]]:
        """Take the proposals of the entries that may be submitted now."""
        batches = []
        while self.waiting and len(self._in_flight) < INFLIGHT_ENTRIES_MAX:
            batch = self._next_batch()
            if batch:
                self._in_flight.append(batch)
                batches.append(batch)
        return batches

    def _next_batch(self) -> list[Proposal]:
        if len(self.waiting) <= self.entry_proposals_max:
            # Fast path: usually all of them fit.
            batch = [proposal for proposal in self.waiting if not proposal.outcome.done()]
            if sum([len(proposal.payload) for proposal in batch]) <= self.entry_bytes_max:
                self.waiting.clear()
                return batch
        return self._first_that_fit()

    def _first_that_fit(self) -> list[Proposal]:
        batch: list[Proposal] = []
        size = 0
        while self.waiting and len(batch) < self.entry_proposals_max:
            proposal = self.waiting[0]
            if proposal.outcome.done():
                self.waiting.popleft()
                continue
            size += len(proposal.payload)
            if batch and size > self.entry_bytes_max:
                break
            self.waiting.popleft()
            batch.append(proposal)
        return batch

    def committed(self, batch: list[Proposal], index: int, results: Sequence[bytes]) -> None:
        """Resolve the proposals of an entry that has been applied."""
        self._forget(batch)
        for proposal, result in zip(batch, results, strict=True):
            outcome = proposal.outcome
            # The caller may have cancelled, or already received OutcomeUnknown.
            if not outcome.done():
                outcome.set_result((index, result))

    def not_proposed(self, batch: list[Proposal], make_error: Callable[[], SwarmError]) -> None:
        """Fail the proposals of an entry that the core rejected, or that another committed entry replaced."""
        self._forget(batch)
        for proposal in batch:
            _fail(proposal, make_error)

    def leadership_lost(self, leader: str) -> None:
        """Fail all proposals: queued ones were not proposed, and the outcome of in-flight ones is unknown."""
        for batch in self._in_flight:
            for proposal in batch:
                if self.rules.unknown_when_deposed:
                    _fail(proposal, lambda: OutcomeUnknown("leadership was lost while the write was under way"))
                else:
                    _fail(proposal, lambda: NotLeader(leader=leader))
        self._in_flight.clear()
        self.reject_waiting(lambda: NotLeader(leader=leader))

    def reject_waiting(self, make_error: Callable[[], SwarmError]) -> None:
        while self.waiting:
            _fail(self.waiting.popleft(), make_error)

    def expire(self, now: float) -> None:
        """Fail overdue proposals. Called several times per deadline: a timer per proposal would add 50% to its cost."""
        for batch in self._in_flight:
            for proposal in batch:
                if proposal.deadline <= now:
                    _fail(proposal, lambda: OutcomeUnknown("the write was not committed before its deadline"))
        if any(proposal.deadline <= now for proposal in self.waiting):
            for proposal in self.waiting:
                if proposal.deadline <= now:
                    _fail(proposal, lambda: Unavailable("the write timed out in the queue; nothing was changed"))
            self.waiting = deque(proposal for proposal in self.waiting if not proposal.outcome.done())

    def _forget(self, batch: list[Proposal]) -> None:
        self._in_flight = [other for other in self._in_flight if other is not batch]


def _fail(proposal: Proposal, make_error: Callable[[], SwarmError]) -> None:
    if not proposal.outcome.done():
        proposal.outcome.set_exception(make_error())
