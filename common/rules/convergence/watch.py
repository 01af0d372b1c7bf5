"""Decide how long a command watches a running task before it reports success (pure).

The managers' assessment says whether a service serves now. A program without a health check counts as running from its
first instruction, though, and may still crash while it loads. docs/contributing/decisions/deploy-checks.md has the
reasons for these times.
"""

import math
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from pyswarm.common.rules.tasks import servers
from pyswarm.common.rules.tasks.health import Assessment
from pyswarm.common.rules.tasks.restart_tracker import is_recycled, tracker_of
from pyswarm.common.rules.tasks.served_ports import FIRST_PORT_SECONDS, PORT_WAIT_SECONDS
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.proto.model.states import UpdateState

CHECKED_SECONDS: Final = 1.0
"""After a check has passed, so that all nodes have the task in their load balancers."""

LISTENING_SECONDS: Final = 4.0
"""After a task has begun to listen. Servers such as gunicorn do that before they load the application."""

UNCHECKED_SECONDS: Final = FIRST_PORT_SECONDS
"""For a task that has no check and is not seen to listen, unless its service is known to be a worker."""

_CRASH_MARGIN_SECONDS: Final = 3.0

_DEFAULT_MONITOR_SECONDS: Final = UpdateConfig().monitor_seconds


class Watch(Struct, frozen=True):
    """A command's patience with one service.

    A release `is_thorough`: it succeeds only if the service serves, and waits as long as the evidence requires. Unless
    it `awaits_monitor`, a passed check ends the wait before the managers have ended the update. Commands for a single
    service wait for the monitor period, as Docker's do, and warn of what is still wrong. If the service
    `was_listening` before the request, every command waits for its new tasks to listen. If it `was_worker`, none does.

    `exempt_ids` are tasks that need no watching. At the monotonic time `ends_at`, only the monitor period still counts.
    Until then, a task must also run for `min_seconds`.
    """

    is_thorough: bool = False
    awaits_monitor: bool = False
    was_listening: bool = False
    was_worker: bool = False
    exempt_ids: frozenset[str] = frozenset()
    ends_at: float = math.inf
    min_seconds: float = 0.0

    @property
    def may_skip_monitor(self) -> bool:
        return self.is_thorough and not self.awaits_monitor


def watched_until(service: Service, task: Task, watch: Watch, *, now: float = -math.inf) -> float:
    """Return when a running task has passed, by the managers' clock. `now` is monotonic."""
    if is_recycled(tracker_of(task).last_exit) and (is_listening([task]) or not watch.was_listening):
        return task.status.running_at  # its predecessor has passed, and it may not live to the end of a watch
    passed_at = _passed_at(service, task, watch, now)
    return passed_at if now >= watch.ends_at else max(passed_at, task.status.running_at + watch.min_seconds)


def _passed_at(service: Service, task: Task, watch: Watch, now: float) -> float:
    started_at, monitor_seconds = task.status.running_at or task.status.timestamp, _monitor_seconds(service)
    if is_checked(service, task):
        is_default = watch.may_skip_monitor and monitor_seconds == _DEFAULT_MONITOR_SECONDS
        return started_at + (CHECKED_SECONDS if is_default else monitor_seconds)
    monitored_until = started_at + monitor_seconds
    if now >= watch.ends_at or not (watch.is_thorough or watch.was_listening):
        return monitored_until
    if is_listening([task]):
        # A running task is written when its listeners change, which may also happen long after its start.
        listening_at = min(task.updated_at, started_at + PORT_WAIT_SECONDS)
        return max(monitored_until, listening_at + min(monitor_seconds, LISTENING_SECONDS))
    if watch.was_listening:
        return max(monitored_until, started_at + PORT_WAIT_SECONDS)
    # A user who has shortened the monitor period wants a quick deploy.
    is_shortened = monitor_seconds < _DEFAULT_MONITOR_SECONDS
    if watch.was_worker or is_shortened:
        return monitored_until
    return max(monitored_until, started_at + UNCHECKED_SECONDS)


def crash_seconds(facts: Assessment) -> float:
    """Return how long a task must run to outlive those of a crash loop; 0 if the service is in none."""
    exits = (slot.restarts.last for slot in facts.slots if slot.state is HealthState.CRASH_LOOP)
    return max((exit.ran_seconds + _CRASH_MARGIN_SECONDS for exit in exits if exit and exit.ran_seconds), default=0.0)


def is_checked(service: Service, task: Task) -> bool:
    """Whether a running task has passed a check. One that has a check runs only once it has passed it."""
    container = service.spec.task_template.container_spec
    tests = (container.healthcheck.test, container.readiness.test)
    return task.status.is_checked or any(test not in ((), ("NONE",)) for test in tests)


def is_listening(tasks: Iterable[Task]) -> bool:
    """Whether one of these live tasks has a TCP port that others can reach."""
    return any(task.is_live and servers.is_listening(task.status) for task in tasks)


def unchecked_warning(name: str, task: Task, watch: Watch) -> str:
    """Describe a task that has outlasted its watch without a check or a port. The remedy is on a second line."""
    if task.status.listeners is not None and task.status.listeners.loopback_ports:
        ports = f"listens on {task.status.listeners.loopback_ports[0]} only on loopback"
    else:
        ports = "was not seen to listen on a TCP port"
    unlike = ", unlike its earlier tasks" * watch.was_listening
    return (
        f"service {name} could not be checked: it runs, but has no health check and {ports}{unlike}\n"
        "Add a health check. A deploy then knows whether it works, and waits no longer than it must."
    )


def _monitor_seconds(service: Service) -> float:
    is_rollback = service.update_status.state in (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)
    return (service.spec.rollback_config if is_rollback else service.spec.update_config).monitor_seconds
