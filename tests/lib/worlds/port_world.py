"""A `World` whose programs listen on ports, and whose agents report that and hold tasks as the real ones do."""

from collections.abc import Callable

from lib.routes.route_api import proxy_node
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.store.changes import Change, Update
from pyswarm.proto.model.objects import Listeners, Task, TaskStatus
from pyswarm.proto.model.states import TaskState

Program = Callable[[float], Listeners | None]
"""What a program listens on so many seconds after its start; None if its node does not report it."""


class PortWorld(World):
    def __init__(self, programs: dict[str, Program]) -> None:
        """`programs` are by image."""
        super().__init__(nodes=0)
        self.programs = programs
        self._started_at: dict[str, float] = {}
        for number in (1, 2, 3):
            self.join(proxy_node(number))

    def run_for(self, seconds: float) -> None:
        """Unlike `settle`, go on while nothing happens: programs change by themselves."""
        end = self.clock.now() + seconds
        while self.clock.now() < end:
            self.step()

    def step(self) -> None:
        if self.round(not_after=self.clock.now() + 5) is None:
            self.clock.advance(5)

    def _agent_step(self, task: Task) -> bool:
        if task.state < TaskState.READY or task.desired_state is TaskState.READY:
            return super()._agent_step(task)
        now, wait = self.clock.now(), task.port_wait
        listeners = self.programs[self._image(task)](now - self._started_at.setdefault(task.id, now))
        lacks_port = wait is not None and listeners is not None and not set(wait.ports) <= set(listeners.ports)
        if not task.is_wanted:
            status = TaskStatus(TaskState.SHUTDOWN, listeners=listeners if lacks_port else None)
        elif wait is not None and wait.is_held and lacks_port and task.state < TaskState.RUNNING:
            status = TaskStatus(TaskState.STARTING, listeners=listeners)
        else:
            status = TaskStatus(TaskState.RUNNING, listeners=listeners)
        return self.apply(fold(self.snapshot, [Report(task.node_id, task.id, status)], now=now).changes)

    def _commit(self, changes: list[Change]) -> None:
        now = self.clock.now()
        super()._commit([Update(replace(c.object, updated_at=now)) if isinstance(c, Update) else c for c in changes])
