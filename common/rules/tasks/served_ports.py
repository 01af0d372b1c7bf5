"""Decide whether a task serves its ports (pure). Shared by updates, routes, `why` and the dashboard.

An agent reports only what a task listens on. That is compared here with the targets of the service's routes and
published TCP ports. A task without a report counts as serving. How long an update waits for a port, and when it fails,
is in manager/core/orchestrator/updates/port_waits.py.
"""

from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct

from pyswarm.proto.model.objects import Listeners, Service, Task
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.model.states import TaskState, UpdateState

PORT_WAIT_SECONDS: Final = 60.0
"""How long an update waits for a new task to open a port."""

FIRST_PORT_SECONDS: Final = 30.0
"""A program that has opened no port after this long is taken for a worker, such as the consumer of a queue."""

LISTENERS_MAX: Final = 256
"""If a task listens on more ports than this, they are not stored."""

_EPHEMERAL_PORT_MIN: Final = 32768
"""The start of Linux's default ephemeral port range."""

_PORTS_SHOWN_MAX: Final = 5

UNFINISHED_UPDATES: Final = (
    UpdateState.UPDATING,
    UpdateState.PAUSED,
    UpdateState.ROLLBACK_STARTED,
    UpdateState.ROLLBACK_PAUSED,
)


class PortProblem(Struct, frozen=True):
    """A port that some tasks do not serve.

    `not_serving` counts those tasks, and `running` all running tasks. `cause` and `remedy` describe the first such
    task.
    """

    cause: str
    remedy: str
    not_serving: int = 1
    running: int = 1

    @property
    def message(self) -> str:
        return self.cause if self.running == 1 else f"{self.cause} ({self.not_serving} of {self.running} tasks)"

    @property
    def text(self) -> str:
        """The message, and the remedy on a second line."""
        return f"{self.message}\n{self.remedy}"


class PortCheck:
    """Compares what a service's tasks listen on with the `targets` of its routes and published TCP ports.

    Many programs open some of their published ports only on demand. So a published port on which nothing listens is a
    problem only if the task serves no port at all, or if the task that it replaced served this one.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._routed = routed_ports(service)
        self.targets = frozenset() if service.spec.mode.is_job else self._routed | published_tcp_ports(service.ports)
        self._serves_udp = any(port.protocol != "tcp" for port in service.ports)

    def unserved(self, task: Task) -> frozenset[int]:
        """Return the ports that a running task should serve, but does not."""
        listeners, service = task.status.listeners, self._service
        if listeners is None or not (unserved := self.targets.difference(listeners.ports)):
            return frozenset()
        if service.update_status.state in UNFINISHED_UPDATES and task.spec_version != service.spec_version:
            return unserved & self._routed  # it still has the published ports of its own revision
        if self._serves_udp or unserved != self.targets:
            expected = task.port_wait.ports if task.port_wait else ()
            return unserved & self._routed.union(listeners.loopback_ports, expected)
        return unserved

    def serves_any(self, task: Task) -> bool:
        return not self.targets or self.unserved(task) != self.targets


def port_problem(service: Service, tasks: Iterable[Task], *, only_port: int = 0) -> PortProblem | None:
    """Return why connections cannot reach a service's running tasks; None if there is no known problem."""
    check = PortCheck(service)
    if not check.targets:
        return None
    running = not_serving = 0
    first: tuple[frozenset[int], Listeners] | None = None
    for task in tasks:
        if task.status.state is not TaskState.RUNNING or not task.is_wanted:
            continue
        running += 1
        listeners = task.status.listeners
        if listeners is None or task.status.is_shut:
            continue
        if unserved := check.unserved(task) & {only_port} if only_port else check.unserved(task):
            not_serving += 1
            first = first or (unserved, listeners)
    return first and PortProblem(describe_unserved(*first), _remedy(*first), not_serving, running)


def lost_ports(service: Service, task: Task) -> frozenset[int]:
    """Return the ports that the service still uses, that the replaced task served, and that this task does not."""
    wait, listeners = task.port_wait, task.status.listeners
    if wait is None or listeners is None or not (unserved := frozenset(wait.ports).difference(listeners.ports)):
        return frozenset()
    return unserved & (routed_ports(service) | published_tcp_ports(service.ports))


def lost_port_problem(service: Service, task: Task) -> PortProblem | None:
    """Describe the result of `lost_ports`, even for a task that is still starting or was stopped."""
    lost, listeners = lost_ports(service, task), task.status.listeners
    if not lost or listeners is None:
        return None
    cause = f"{describe_unserved(lost, listeners)}; the task that it replaces served {_port_list(lost)}"
    return PortProblem(cause, _remedy(lost, listeners))


def is_awaiting_ports(service: Service, task: Task) -> bool:
    """Whether an update waits for this task to open a port, or has failed because it did not."""
    return (
        task.port_wait is not None and not task.port_wait.is_over and task.is_live and bool(lost_ports(service, task))
    )


def runs_as_worker(task: Task, *, now: float) -> bool:
    """Whether a running task, or the one that it has replaced, has shown that its program does not listen.

    Agents report no listeners for such a task. They always do for one with a target port. A task that has passed a
    check needs no such evidence.
    """
    status = task.status
    if status.state is not TaskState.RUNNING or status.listeners is not None or status.is_checked:
        return False
    if task.earlier is not None and task.earlier.follows_worker:
        return True
    return now >= (status.running_at or status.timestamp) + FIRST_PORT_SECONDS


def routed_ports(service: Service) -> frozenset[int]:
    return frozenset(route.target_port for route in service.spec.endpoint_spec.routes if not route.options.redirect)


def published_tcp_ports(ports: Iterable[PortConfig]) -> frozenset[int]:
    return frozenset(port.target_port for port in ports if port.protocol == "tcp")


def fixed_ports(ports: Iterable[int]) -> frozenset[int]:
    """Leave out the ports that the kernel has probably chosen, which differ between tasks and over time."""
    return frozenset(port for port in ports if port < _EPHEMERAL_PORT_MIN)


def describe_unserved(unserved: Collection[int], listeners: Listeners) -> str:
    """Return a text such as `nothing listens on 8000; the task listens on 80`."""
    on_loopback = set(unserved).intersection(listeners.loopback_ports)
    parts = [f"the task listens on {_port_list(on_loopback)} only on loopback"] if on_loopback else []
    if closed := set(unserved) - on_loopback:
        parts.append(f"nothing listens on {_port_list(closed)}")
        if listeners.ports:
            parts.append(f"the task listens on {_port_list(listeners.ports)}")
        elif not listeners.loopback_ports:
            parts.append("the task has no TCP port open")
        elif not on_loopback:
            parts.append(f"the task listens on {_port_list(listeners.loopback_ports)} only on loopback")
    return "; ".join(parts)


def _remedy(unserved: Collection[int], listeners: Listeners) -> str:
    if on_loopback := set(unserved).intersection(listeners.loopback_ports):
        return (
            f"Make the program listen on 0.0.0.0:{min(on_loopback)} instead of localhost, "
            "or remove the route or published port if it is meant to be private."
        )
    return (
        f"Unless the program is still starting, make it listen on 0.0.0.0:{min(unserved)}, "
        "or correct the target port of the route or published port."
    )


def _port_list(ports: Collection[int]) -> str:
    text = ", ".join(map(str, sorted(ports)[:_PORTS_SHOWN_MAX]))
    return text if len(ports) <= _PORTS_SHOWN_MAX else f"{text} and {len(ports) - _PORTS_SHOWN_MAX} more"
