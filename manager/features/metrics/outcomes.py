"""Count each service's failed tasks from the store's events, and remember when its job last succeeded (pure).

The stored tasks cannot provide these counts: the reaper deletes old ones, and a counter must not go down.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import JobState, TaskState

_FAILURES: Final = frozenset(state for state in TaskState if state.is_failure)
"""A set lookup is faster than `is_failure`, and every task that changes is checked."""


class Outcomes:
    """All counters are keyed by service id."""

    def __init__(self) -> None:
        self.failures: Counter[str] = Counter()
        self.oom_kills: Counter[str] = Counter()
        self._succeeded_at: dict[str, float] = {}

    def record(self, events: Iterable[Event], snapshot: Snapshot) -> None:
        """Count the events of the commit that produced `snapshot`."""
        for event in events:
            subject = event.object
            if isinstance(subject, Task):
                # Skip the tasks of a removed service: they end after its removal, so their counts would never be
                # deleted.
                if subject.status.state in _FAILURES and _was_active(event) and snapshot.service(subject.service_id):
                    self._count(subject)
            elif isinstance(subject, Service):
                self._note_service(subject, event)

    def succeeded_at(self, service: Service) -> float | None:
        """Return when the job last completed a run, or None if no completed run is known."""
        times = [run.ended_at for run in (*service.runs, service.job_status) if run.state is JobState.COMPLETE]
        return max([*times, self._succeeded_at.get(service.id, 0.0)]) or None

    def _note_service(self, service: Service, event: Event) -> None:
        if event.action == "delete":
            for by_service in (self.failures, self.oom_kills, self._succeeded_at):
                by_service.pop(service.id, None)
        elif isinstance(event.old, Service) and (ended_at := self.succeeded_at(event.old)) is not None:
            self._succeeded_at[service.id] = ended_at  # a new run overwrites the status of the previous one

    def _count(self, task: Task) -> None:
        self.failures[task.service_id] += 1
        if task.status.container_status is not None and task.status.container_status.oom_killed:
            self.oom_kills[task.service_id] += 1


def _was_active(event: Event) -> bool:
    """Whether the task had not ended before this event. Ended tasks still get update and delete events."""
    if event.action == "update":
        return isinstance(event.old, Task) and not event.old.state.is_terminal
    return event.action == "create"
