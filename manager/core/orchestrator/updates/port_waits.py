"""Make an update wait until each new task listens on the ports that its predecessor served (pure).

Each new task gets those ports as its `port_wait`, and the update does not go past its slot until it serves them. While
another task serves them, the new one is also held in STARTING, so that it gets no connections and its predecessor keeps
running. A missing port never stops a task: a database may listen on loopback while it initializes its data.

The update fails if the program listens in the wrong place: on loopback, or on a new port instead. If it does not listen
at all it may be slow, or open the port on demand, so the update goes on after a while. Only a held task that lacks the
port of a route waits until the progress deadline, because going on would take the site down.

The replacement in a start-first move is held in the same way, also if its service has no published port or route.
"""

import math
from collections.abc import Collection, Iterator, Mapping
from functools import cached_property
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.tasks.served_ports import (
    PORT_WAIT_SECONDS,
    UNFINISHED_UPDATES,
    fixed_ports,
    lost_ports,
    published_tcp_ports,
    routed_ports,
)
from pyswarm.common.rules.tasks.slot_history import SlotKey
from pyswarm.manager.core.orchestrator.moves.drain import reason_to_move
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import PortWait, Service, Task
from pyswarm.proto.model.states import TaskState

LOOPBACK_SECONDS: Final = 30.0
"""How long a new task may listen only on loopback, as the images of MongoDB and ClickHouse do while they initialize."""

EXTRA_PORT_SECONDS: Final = 3.0
"""How long an update waits for further published ports of a task that already serves one."""


class PortDeadline(NamedTuple):
    """At the time `at`, the update fails if `fails` is set, and otherwise continues without the port."""

    at: float
    fails: bool = False


def port_deadline(service: Service, task: Task) -> PortDeadline | None:
    """Return when the update stops waiting for a live task's ports; None if it does not wait for any."""
    wait = task.port_wait
    listeners = task.status.listeners
    if wait is None or listeners is None:
        return None
    lost = lost_ports(service, task)
    if not lost:
        return None

    # A waiting task is written when its listeners change. Resuming an update restarts its wait.
    unchanged_since = max(task.updated_at, service.update_status.started_at)
    lacks_route = not lost.isdisjoint(routed_ports(service))
    is_down = lacks_route or set(wait.ports).isdisjoint(listeners.ports)

    # The program listens in the wrong place, which fails the update.
    listens_on_loopback = not lost.isdisjoint(listeners.loopback_ports)
    if listens_on_loopback:
        return PortDeadline(unchanged_since + LOOPBACK_SECONDS, fails=True)
    new_ports = fixed_ports(listeners.ports).difference(wait.ports, wait.other_ports)
    if is_down and new_ports:
        return PortDeadline(unchanged_since + PORT_WAIT_SECONDS, fails=True)

    # The program may only be slow.
    if wait.is_over:
        return None
    if lacks_route and _is_held(task):
        return PortDeadline(math.inf)
    return PortDeadline(task.status.timestamp + (PORT_WAIT_SECONDS if is_down else EXTRA_PORT_SECONDS))


def _is_held(task: Task) -> bool:
    return task.port_wait is not None and task.port_wait.is_held and task.state < TaskState.RUNNING


class PortWaits:
    """The port waits of one service, given its slots as they will be after a decision."""

    def __init__(self, snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot], *, now: float) -> None:
        self._snapshot = snapshot
        self._service = service
        self._slots = slots
        self._now = now
        self._targets = routed_ports(service) | published_tcp_ports(service.ports)
        self._is_served: dict[tuple[int, ...], bool] = {}
        self.recheck_times: list[float] = []

    def changed_tasks(self, created_ids: Collection[str]) -> Iterator[Task]:
        """Yield the new tasks that get a wait, and the tasks whose hold or wait ends."""
        for slot in self._slots.values():
            for task in slot.live:
                wait = task.port_wait
                if wait is not None:
                    wait = self._updated_wait(slot, task, wait)
                elif task.id in created_ids:
                    wait = self._first_wait(slot, task)
                if wait is not task.port_wait:
                    yield replace(task, port_wait=wait)

    def _first_wait(self, slot: Slot, task: Task) -> PortWait | None:
        is_updating = self._service.update_status.state in UNFINISHED_UPDATES
        is_of_update = is_updating and task.spec_version == self._service.spec_version
        if is_of_update and self._targets:
            return self._wait_for_update(slot)
        return None if task.is_prefetching else self._wait_for_move(slot)

    def _wait_for_update(self, slot: Slot) -> PortWait | None:
        predecessor = self._predecessor(slot)
        if predecessor is None:
            return None
        ports, other_ports = self._ports_for_successor(predecessor)
        if not ports:
            return None
        # The members of a stable set find each other by their names, which a held task may not have.
        is_held = not self._service.spec.stable_slots and self._is_served_by_another_task(ports)
        return PortWait(ports, other_ports, is_held=is_held)

    def _wait_for_move(self, slot: Slot) -> PortWait | None:
        moving = self._moving_task(slot)
        if moving is None or moving.status.listeners is None:
            return None

        ports, other_ports = self._ports_for_successor(moving)
        if not self._targets:
            # Without a published port or a route, the task's lowest port stands for the service.
            ports = other_ports[:1]
            other_ports = other_ports[1:]
        return PortWait(ports, other_ports, is_held=True) if ports else None

    def _moving_task(self, slot: Slot) -> Task | None:
        return next((task for task in slot.live[:-1] if reason_to_move(self._snapshot, task, now=self._now)), None)

    def _predecessor(self, slot: Slot) -> Task | None:
        """Return the task that shows which ports a slot's new task must serve."""
        earlier = slot.tasks[:-1]
        if outdated := [task for task in earlier if self._is_outdated_and_running(task)]:
            return outdated[-1]
        return earlier[-1] if earlier and earlier[-1].port_wait is not None else self._any_outdated_task

    @cached_property
    def _any_outdated_task(self) -> Task | None:
        """The fallback for a slot that was added during an update, or has lost its old task."""
        live = (task for slot in self._slots.values() for task in slot.live)
        return next(filter(self._is_outdated_and_running, live), None)

    def _is_outdated_and_running(self, task: Task) -> bool:
        return task.spec_version < self._service.spec_version and task.state is TaskState.RUNNING

    def _ports_for_successor(self, task: Task) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Return `ports` and `other_ports` for a successor. Ports that the task itself still lacks are passed on."""
        listening = set(task.status.listeners.ports if task.status.listeners else ())
        others = listening
        wait = task.port_wait
        if wait is not None and not wait.is_over and not listening.issuperset(wait.ports):
            listening = listening.union(wait.ports)
            others = set(wait.other_ports)

        ports, former_targets = self._served_targets(task, listening)
        return tuple(sorted(ports)), tuple(sorted(fixed_ports(others) - ports - former_targets))

    def _served_targets(self, task: Task, listening: Collection[int]) -> tuple[set[int], set[int]]:
        """Return the service's current targets that correspond to a task's open ports, and the task's own targets.

        They differ if the update maps a published port to another target port.
        """
        revision = self._snapshot.revision_of(task)
        own = [p for p in (revision.ports if revision else ()) if p.protocol == "tcp" and p.target_port in listening]
        numbers = {port.published_port for port in own if port.published_port}
        successors = published_tcp_ports(port for port in self._service.ports if port.published_port in numbers)
        return {*successors, *self._targets.intersection(listening)}, {port.target_port for port in own}

    def _is_served_by_another_task(self, ports: tuple[int, ...]) -> bool:
        if ports not in self._is_served:
            self._is_served[ports] = any(
                not self._served_targets(task, task.status.listeners.ports)[0].isdisjoint(ports)
                for slot in self._slots.values()
                for task in slot.live
                if task.state is TaskState.RUNNING and task.status.listeners is not None
            )
        return self._is_served[ports]

    def _updated_wait(self, slot: Slot, task: Task, wait: PortWait) -> PortWait:
        """Return the wait, ended or without its hold if that is due. progress.py handles the deadlines that fail."""
        deadline = port_deadline(self._service, task)
        # The move of a service that has no published port or route.
        is_private_move = not self._targets and _is_held(task) and self._moving_task(slot) is not None
        if is_private_move and task.state is TaskState.STARTING:
            deadline = PortDeadline(task.status.timestamp + PORT_WAIT_SECONDS)

        if deadline is not None and not deadline.fails:
            if deadline.at <= self._now:
                return replace(wait, is_held=False, is_over=True)
            if math.isfinite(deadline.at):
                self.recheck_times.append(deadline.at)

        if _is_held(task) and not is_private_move:
            is_corrected = deadline is None and not self._targets.issuperset(wait.ports)
            # Without another task that serves, holding this one would only close its other ports too.
            if is_corrected or not self._is_served_by_another_task(wait.ports):
                return replace(wait, is_held=False)
        return wait
