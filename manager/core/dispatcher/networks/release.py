"""Connection draining: delay a task's stop until no node sends it new connections (pure: the caller passes the time).

The task is removed from the views first. Each node that may call it, including the task's own, must confirm
that with a receipt. Until then the stop is held back (a *hold*), at most until a deadline
(`common/heartbeat_timing.py`). A node whose session has ended is not waited for. A node that has not yet had a session
with this leader is waited for, because it still acts on what the previous leader sent.

Holds are numbered, and a message brings a node fully up to date. So a node's receipts are one watermark: the number of
the last hold that it has confirmed. A receipt costs the same however many holds it confirms.
"""

import heapq
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

REQUESTS_KEPT_MAX: Final = 64
"""How many unanswered receipt requests are kept per node. Receipts for older ones are ignored, which delays a stop."""


@dataclass(eq=False)
class Hold:
    """Tasks that wait for the receipts of the same nodes. `tasks` are (node id, task id) pairs."""

    number: int
    tasks: tuple[tuple[str, str], ...]
    awaited: list[str]
    """The nodes to wait for. Only the last is known not to have confirmed yet. Empty once the hold has ended."""


class Releases:
    """One leader's holds. Methods that can end holds return them. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._sessions: dict[str, str] = {}
        """By node: its current session."""
        self._disconnected: set[str] = set()
        """The nodes whose last session has ended."""
        self._last_number = 0
        self._unrequested: dict[str, int] = {}
        """By node: the last hold that waits for it, if no message has requested the receipt yet."""
        self._requests: dict[str, list[tuple[int, int]]] = {}
        """By node: the sequence number of each unanswered request, and the hold up to which its receipt confirms."""
        self._confirmed: dict[str, int] = {}
        self._blocked_by: dict[str, set[Hold]] = {}
        """The active holds, keyed by the node that each is currently waiting for."""
        self._held_task_ids: dict[str, set[str]] = {}
        self._deadlines: list[tuple[float, int, Hold]] = []

    def held_on(self, node_id: str) -> Collection[str]:
        """Return the ids of a node's tasks whose stop must not be sent yet."""
        return self._held_task_ids.get(node_id, ())

    def connected(self, node_ids: Iterable[str]) -> set[str]:
        """Return the nodes among `node_ids` that can send a receipt."""
        return set(node_ids) - self._disconnected

    def hold(self, tasks: Iterable[tuple[str, str]], subscribers: Iterable[str], *, until: float) -> Hold | None:
        """Hold tasks until `subscribers`, which are about to get the update, have sent receipts.

        Returns None if no node can send one. A task that is already held keeps its deadline.
        """
        awaited = self.connected(subscribers)
        if not awaited:
            return None
        self._last_number += 1
        new_tasks = tuple([(node_id, id) for node_id, id in tasks if id not in self.held_on(node_id)])
        hold = Hold(self._last_number, new_tasks, list(awaited))
        for node_id, task_id in hold.tasks:
            self._held_task_ids.setdefault(node_id, set()).add(task_id)
        self._unrequested |= dict.fromkeys(awaited, hold.number)
        self._blocked_by.setdefault(hold.awaited[-1], set()).add(hold)
        heapq.heappush(self._deadlines, (until, hold.number, hold))
        return hold

    # -- sessions

    def opened(self, node_id: str, session_id: str) -> None:
        """Record a new session. Its message numbers restart, so its outstanding receipts are requested again."""
        self._sessions[node_id] = session_id
        self._disconnected.discard(node_id)
        if requests := self._requests.pop(node_id, None):
            self._unrequested.setdefault(node_id, requests[-1][1])

    def closed(self, node_id: str, session_id: str) -> list[Hold]:
        if self._sessions.get(node_id) != session_id:
            return []
        ended = self.forget(node_id)
        self._disconnected.add(node_id)
        return ended

    def forget(self, node_id: str) -> list[Hold]:
        """Forget a node that was removed from the cluster."""
        self._disconnected.discard(node_id)
        for by_node in (self._sessions, self._unrequested, self._requests):
            by_node.pop(node_id, None)
        return self._confirm(node_id, self._last_number)

    def request_receipt(self, node_id: str, session_id: str, sequence: int) -> bool:
        """Return whether this message, which brings the node fully up to date, must request a receipt."""
        if node_id not in self._unrequested or self._sessions.get(node_id) != session_id:
            return False
        requests = self._requests.setdefault(node_id, [])
        requests.append((sequence, self._unrequested.pop(node_id)))
        del requests[:-REQUESTS_KEPT_MAX]
        return True

    def received(self, node_id: str, session_id: str, sequence: int) -> list[Hold]:
        """Record that the node has applied all messages up to `sequence`."""
        if self._sessions.get(node_id) != session_id:
            return []
        requests, number = self._requests.get(node_id), 0
        while requests and requests[0][0] <= sequence:
            _, number = requests.pop(0)
        return self._confirm(node_id, number) if number else []

    # -- time

    def next_deadline(self) -> float | None:
        while self._deadlines and not self._deadlines[0][2].awaited:
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else None

    def expired(self, *, now: float) -> list[Hold]:
        ended: list[Hold] = []
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            _, _, hold = heapq.heappop(self._deadlines)
            self._unblock(hold)
            hold.awaited.clear()
            ended.append(hold)
        return self._release(ended)

    def _confirm(self, node_id: str, number: int) -> list[Hold]:
        """Raise a node's watermark, and move each hold that it blocked on to the next node that has not confirmed."""
        confirmed = self._confirmed
        confirmed[node_id] = number
        ended = []
        for hold in [hold for hold in self._blocked_by.get(node_id, ()) if hold.number <= number]:
            self._unblock(hold)
            awaited = hold.awaited
            while awaited and confirmed.get(awaited[-1], 0) >= hold.number:
                awaited.pop()
            if awaited:
                self._blocked_by.setdefault(awaited[-1], set()).add(hold)
            else:
                ended.append(hold)
        return self._release(sorted(ended, key=attrgetter("number")))

    def _unblock(self, hold: Hold) -> None:
        node_id = hold.awaited[-1]
        self._blocked_by[node_id].remove(hold)
        if not self._blocked_by[node_id]:
            del self._blocked_by[node_id]

    def _release(self, ended: list[Hold]) -> list[Hold]:
        for node_id, task_id in (task for hold in ended for task in hold.tasks):
            self._held_task_ids[node_id].discard(task_id)
            if not self._held_task_ids[node_id]:
                del self._held_task_ids[node_id]
        if not self._blocked_by:  # no hold is left
            for by_node in (self._unrequested, self._requests, self._confirmed):
                by_node.clear()
        return ended
