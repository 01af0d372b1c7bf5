"""Connection draining: delay a task's stop until no node sends it new connections (pure: the caller passes the time).

The task is removed from the views first. Each node that receives this update, including the task's own, owes a receipt.
The task is released with the last receipt, or at its deadline (`common/heartbeat_timing.py`). A node whose session has
ended owes nothing. A node that has not yet had a session with this leader does owe one, because it still acts on what
the previous leader sent.
"""

import heapq
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import count

NOT_REQUESTED = 0
"""No message has this number."""


@dataclass(eq=False)
class Hold:
    """Tasks that wait for the receipts of the same nodes. `tasks` are pairs of a node's id and a task's."""

    tasks: tuple[tuple[str, str], ...]
    awaited: set[str]


class Releases:
    """One leader's holds. Methods that can end holds return them. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._sessions: dict[str, str] = {}
        """By node: its current session, or "" if its last session has ended."""
        self._owed: dict[str, dict[Hold, int]] = {}
        """By node: the holds that wait for it, each with the number of the message that asked for the receipt."""
        self._held: dict[str, set[str]] = {}
        self._deadlines: list[tuple[float, int, Hold]] = []
        self._order = count()

    def held_on(self, node_id: str) -> Collection[str]:
        """Return the ids of a node's tasks whose stop must not be sent yet."""
        return self._held.get(node_id, ())

    def hold(self, tasks: Iterable[tuple[str, str]], subscribers: Iterable[str], *, until: float) -> Hold | None:
        """Make tasks wait for receipts from `subscribers`, which are about to get the update; None if there are none to
        wait for.

        A task that is already held keeps its deadline.
        """
        awaited = {node_id for node_id in subscribers if self._sessions.get(node_id) != ""}
        if not awaited:
            return None
        hold = Hold(tuple([(node_id, id) for node_id, id in tasks if id not in self.held_on(node_id)]), awaited)
        for node_id, task_id in hold.tasks:
            self._held.setdefault(node_id, set()).add(task_id)
        for node_id in awaited:
            self._owed.setdefault(node_id, {})[hold] = NOT_REQUESTED
        heapq.heappush(self._deadlines, (until, next(self._order), hold))
        return hold

    # -- sessions

    def opened(self, node_id: str, session_id: str) -> None:
        """Record a new session. Its message numbers restart, so the receipts that the node owes are requested again."""
        self._sessions[node_id] = session_id
        if node_id in self._owed:
            self._owed[node_id] = dict.fromkeys(self._owed[node_id], NOT_REQUESTED)

    def closed(self, node_id: str, session_id: str) -> list[Hold]:
        if self._sessions.get(node_id) != session_id:
            return []
        self._sessions[node_id] = ""
        return self._settle(node_id, tuple(self._owed.get(node_id, ())))

    def forget(self, node_id: str) -> list[Hold]:
        """The node was removed from the cluster."""
        self._sessions.pop(node_id, None)
        return self._settle(node_id, tuple(self._owed.get(node_id, ())))

    def request_receipt(self, node_id: str, session_id: str, sequence: int) -> bool:
        """Return whether the message with this number, which brings the node fully up to date, must request
        a receipt.
        """
        owed = self._owed.get(node_id)
        if owed is None or self._sessions.get(node_id) != session_id:
            return False
        unasked = [hold for hold, asked in owed.items() if asked == NOT_REQUESTED]
        owed |= dict.fromkeys(unasked, sequence)
        return bool(unasked)

    def received(self, node_id: str, session_id: str, sequence: int) -> list[Hold]:
        """Record that the node has applied all messages up to `sequence`."""
        if self._sessions.get(node_id) != session_id:
            return []
        owed = self._owed.get(node_id, {})
        return self._settle(node_id, [hold for hold, asked in owed.items() if NOT_REQUESTED < asked <= sequence])

    # -- time

    def next_deadline(self) -> float | None:
        while self._deadlines and not self._deadlines[0][2].awaited:
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else None

    def expired(self, *, now: float) -> list[Hold]:
        ended: list[Hold] = []
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            _, _, hold = heapq.heappop(self._deadlines)
            for node_id in tuple(hold.awaited):
                ended += self._settle(node_id, (hold,))
        return ended

    def _settle(self, node_id: str, holds: Iterable[Hold]) -> list[Hold]:
        """Stop these holds from waiting for a node."""
        ended = []
        for hold in holds:
            del self._owed[node_id][hold]
            if not self._owed[node_id]:
                del self._owed[node_id]
            hold.awaited.discard(node_id)
            if not hold.awaited:
                self._release(hold)
                ended.append(hold)
        return ended

    def _release(self, hold: Hold) -> None:
        for node_id, task_id in hold.tasks:
            self._held[node_id].discard(task_id)
            if not self._held[node_id]:
                del self._held[node_id]
