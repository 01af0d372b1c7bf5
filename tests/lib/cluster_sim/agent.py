"""A simulated node: an agent that talks to the dispatcher as the real one does, and containers that outlive it.

It can lose power (containers die), be frozen (containers go on, the agent does nothing) and be cut off (its messages in
both directions are delayed or lost). Its disk can be full (it rejects tasks) and its runtime can hang (tasks make no
progress); it reports both as conditions. Every action takes a time drawn from the seed.
"""

import asyncio
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from lib.network.expected_views import ALL_KINDS, a_data_path, update_from
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import IMAGE_PREFETCH
from pyswarm.common.rules.tasks.task_waits import pulling_reason
from pyswarm.manager.core.dispatcher.assignments import AssignedTask, Dependencies
from pyswarm.manager.core.dispatcher.reports import Report
from pyswarm.manager.core.dispatcher.serving.assigner import Assigner
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.node_watch import SessionEnd
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.conditions import DAEMON_UNRESPONSIVE, DISK_FULL, NodeCondition
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import ContainerStatus, HostFolder, TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.network.model.views import Views, apply_updates

CALL_SECONDS = 1.0
RETRY_SECONDS = (0.1, 0.4)
LATENCY_SECONDS = (0.001, 0.03)
STEP_SECONDS = (0.02, 0.6)
"""To pull an image, to start a container, to stop one."""

BROKEN = "broken"
"""An image with this in its name ends at once."""

CRASHING = "crashing"
"""An image with this in its name passes its health check, and crashes soon afterwards."""

CRASH_SECONDS = (0.1, 1.0)

MISSING = "missing"
"""An image with this in its name cannot be pulled."""

PREFETCH_SECONDS = (0.02, 3.0)

UNWELL = "unwell"
"""The health check of an image with this in its name never passes."""

HEALTH_SECONDS = (0.0, 0.8)
"""Until a health check passes for the first time."""

UNHEALTHY_SECONDS = 3.0
"""How long a container may be unhealthy before its agent gives it up."""


@dataclass
class AgentTask:
    """A task as the agent knows it; `is_running` is about its container."""

    assigned: AssignedTask
    status: TaskState = TaskState.ASSIGNED
    is_running: bool = False
    is_forgotten: bool = False
    node_condition: str = ""
    container: ContainerStatus | None = None
    folders: tuple[HostFolder, ...] = ()
    named_volumes: tuple[ReplicaVolume, ...] = ()
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def report(self) -> TaskStatus:
        return TaskStatus(
            self.status,
            node_condition=self.node_condition,
            container_status=self.container,
            folders=self.folders,
            named_volumes=self.named_volumes,
        )

    @property
    def must_stop(self) -> bool:
        return self.is_forgotten or self.assigned.task.desired_state > TaskState.COMPLETE


class SimAgent:
    job_seconds = (0.5, 6.0)
    """How long a job's container runs."""

    def __init__(
        self,
        node_id: str,
        labels: Mapping[str, str],
        *,
        rng: random.Random,
        edge: Callable[[], Dispatcher | None],
        started: Callable[["SimAgent", AgentTask], None],
        on_stop_requested: Callable[[AgentTask], None],
    ) -> None:
        self.node_id = node_id
        self.node = a_node(node_id, labels=labels, version=0)
        self.tasks: dict[str, AgentTask] = {}
        self.views = Views()
        self.images: set[str] = set()
        self.can_pull: Callable[[str], bool] = lambda image: MISSING not in image
        self.on_completed: Callable[[AgentTask], None] = lambda _: None
        self.features: tuple[str, ...] = (IMAGE_PREFETCH,)
        self.missing_paths: set[str] = set()
        """A task that mounts one of these is rejected."""
        self.needs: Dependencies = {}
        self._pulls: dict[str, asyncio.Task[None]] = {}
        self.outages: list[tuple[float, float | None]] = []
        """The start and end times of its outages."""
        self.fault = ""
        """The type of the condition that the node has."""
        self.conditions: tuple[NodeCondition, ...] = ()
        """What its probes have found so far."""
        self._runtime_responds = asyncio.Event()
        self._runtime_responds.set()
        self._rng = rng
        self._edge = edge
        self._started = started
        self._on_stop_requested = on_stop_requested
        self._boots = 0
        self._session_since: tuple[float, SessionEnd] | None = None
        self._goes_on = asyncio.Event()
        self._goes_on.set()
        self._is_connected = asyncio.Event()
        self._is_connected.set()
        self._life: asyncio.Task[None] | None = None
        self._drivers: dict[str, asyncio.Task[None]] = {}
        self._reports: dict[str, TaskStatus] = {}
        self._reported = asyncio.Event()

    # -- faults

    @property
    def is_on(self) -> bool:
        return self._life is not None

    def boot(self) -> None:
        if self._life is not None:
            return
        self._boots += 1
        for held in self.tasks.values():
            # The journal lists what ran; none of it runs now.
            if TaskState.STARTING <= held.status <= TaskState.RUNNING:
                held.status = TaskState.FAILED
            held.is_running = False
        self._life = asyncio.create_task(self._live())
        for task_id, held in self.tasks.items():
            if not held.status.is_terminal:
                self._drive(task_id)
        self._end_outage()

    def cut_power(self) -> None:
        self._begin_outage()
        for work in (self._life, *self._drivers.values(), *self._pulls.values()):
            if work is not None:
                work.cancel()
        self._life = None
        self._drivers.clear()
        self._pulls.clear()
        for held in self.tasks.values():
            held.is_running = False

    def freeze(self) -> None:
        self._begin_outage()
        self._goes_on.clear()

    def cut_off(self) -> None:
        self._begin_outage()
        self._is_connected.clear()

    def impair(self, condition_type: str) -> None:
        self.fault = condition_type
        if condition_type == DAEMON_UNRESPONSIVE:
            self._runtime_responds.clear()

    def recover(self) -> None:
        """Thaw, repair, reconnect and boot."""
        self.fault, self.conditions = "", ()
        self._runtime_responds.set()
        self._goes_on.set()
        self._is_connected.set()
        self.boot()
        self._end_outage()

    def crash(self, task_id: str) -> None:
        """A container ends by itself."""
        held = self.tasks[task_id]
        if held.is_running:
            held.is_running = False
            held.changed.set()

    def _begin_outage(self) -> None:
        if not self.outages or self.outages[-1][1] is not None:
            self.outages.append((asyncio.get_running_loop().time(), None))

    def _end_outage(self) -> None:
        if self.outages and self.outages[-1][1] is None:
            self.outages[-1] = (self.outages[-1][0], asyncio.get_running_loop().time())

    # -- the session

    def has_session_since(self, timestamp: float) -> bool:
        return (
            self._session_since is not None
            and self._session_since[0] < timestamp
            and not self._session_since[1].is_over
        )

    async def _live(self) -> None:
        while True:
            try:
                await self._session()
            except* SwarmError:
                pass  # as the real agent: the next session begins with everything
            await asyncio.sleep(self._retry_seconds())

    def _retry_seconds(self) -> float:
        return self._rng.uniform(*RETRY_SECONDS)

    async def _connect(self) -> Dispatcher:
        """Reach the current leader; raises Unavailable when no response comes in time."""
        await self._goes_on.wait()
        try:
            async with asyncio.timeout(CALL_SECONDS):
                await self._is_connected.wait()
        except TimeoutError as error:
            raise Unavailable("no answer") from error
        await asyncio.sleep(self._rng.uniform(*LATENCY_SECONDS))
        edge = self._edge()
        if edge is None:
            raise Unavailable("there is no leader")
        return edge

    async def _session(self) -> None:
        edge = await self._connect()
        session_id, end = await self._open(edge)
        self._reports |= {id: held.report for id, held in self.tasks.items() if held.status > TaskState.ASSIGNED}
        self._reported.set()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._heartbeats(edge, session_id))
            group.create_task(self._assignments(edge, session_id, end))
            group.create_task(self._send_reports(edge, session_id))

    async def _open(self, edge: Dispatcher) -> tuple[str, SessionEnd]:
        # It comes back from each loss of power with another address, which may have been another node's.
        description = replace(self.node.description, data_path=a_data_path(int(self.node_id[1:]) + self._boots))
        description = replace(description, features=self.features, instance_id=f"{self.node_id}-{self._boots}")
        return await edge.nodes.register(self.node_id, description, "", conditions=self.conditions)

    async def _receive(self) -> None:
        """Wait until a message from the leader has arrived."""
        await asyncio.sleep(self._rng.uniform(*LATENCY_SECONDS))

    async def _same(self, edge: Dispatcher) -> None:
        if await self._connect() is not edge:
            raise Unavailable("another manager leads")

    async def _heartbeats(self, edge: Dispatcher, session_id: str) -> None:
        while True:
            await asyncio.sleep(edge.nodes.period_seconds)
            await self._same(edge)
            edge.nodes.beat(self.node_id, session_id)
            edge.nodes.node_writer.report_conditions(self.node_id, self.conditions)

    async def _assignments(self, edge: Dispatcher, session_id: str, end: SessionEnd) -> None:
        assigner = Assigner(edge, self.node_id, session_id, ALL_KINDS)
        stop = end.subscribe(assigner.woken)
        self._session_since = (asyncio.get_running_loop().time(), end)
        try:
            await assigner._wait_for_inventory()
            with assigner.listening():
                while not end.is_over:
                    if (due := assigner.next_message()) is not None:
                        # What is under way when the line is cut comes late, not never: TCP sends it again.
                        await self._is_connected.wait()
                        await self._goes_on.wait()
                        await self._receive()
                        if due.networks or due.sequence == 1:
                            self.views, _ = apply_updates(
                                self.views, [update_from(due.networks, is_complete=due.sequence == 1)]
                            )
                        if due.changed or due.sequence == 1:
                            self._take(assigner.sent.tasks)
                            self.needs = assigner.sent.needs
                            self._take_pulls(self.needs)
                        if due.wants_receipt and self._is_connected.is_set():
                            assigner.received(due.sequence)
                    await self._wait_for_assignments(assigner)
        finally:
            self._session_since = None
            stop()
        raise Unavailable("the manager ended the session")

    async def _wait_for_assignments(self, assigner: Assigner) -> None:
        await assigner.woken.wait()

    async def _send_reports(self, edge: Dispatcher, session_id: str) -> None:
        while True:
            await self._reported.wait()
            self._reported.clear()
            taken, self._reports = self._reports, {}
            try:
                await self._same(edge)
                edge.nodes.check(self.node_id, session_id)
                await edge.reports.write([Report(self.node_id, id, status) for id, status in sorted(taken.items())])
            except BaseException:
                self._reports = taken | self._reports
                raise

    # -- tasks

    def _take(self, assigned: Mapping[str, AssignedTask]) -> None:
        for task_id in sorted(set(self.tasks) - set(assigned)):
            self.tasks[task_id].is_forgotten = True
            self.tasks[task_id].changed.set()
            if task_id not in self._drivers:
                del self.tasks[task_id]
        for task_id, assignment in sorted(assigned.items()):
            held = self.tasks.get(task_id)
            if held is not None:
                # A desired state never goes back: a new leader may hold back a stop that the previous one has sent.
                if assignment.task.desired_state >= held.assigned.task.desired_state:
                    had_to_stop, held.assigned = held.must_stop, assignment
                    if held.must_stop and not had_to_stop:
                        self._on_stop_requested(held)
                held.changed.set()
            elif not assignment.task.state.is_terminal:
                self.tasks[task_id] = AgentTask(assignment)
                self._drive(task_id)

    def _take_pulls(self, needs: Dependencies) -> None:
        pulls = {need.id: need.content for need in needs.values() if isinstance(need.content, AssignedTask)}
        for id in sorted(self._pulls.keys() - pulls.keys()):
            self._pulls.pop(id).cancel()
        for id in sorted(pulls.keys() - self._pulls.keys()):
            self._pulls[id] = asyncio.create_task(self._pull(id, pulls[id].revision.task_template.container_spec.image))

    async def _pull(self, id: str, image: str) -> None:
        if image not in self.images:
            self._reports[id] = TaskStatus(TaskState.PREPARING, reason=pulling_reason(image, 1, 2, peer=""))
            self._reported.set()
            await asyncio.sleep(self._rng.uniform(*PREFETCH_SECONDS))
        await self._work()
        if not self._can_get(image) or self.fault == DISK_FULL:
            condition = DISK_FULL if self.fault == DISK_FULL else ""
            self._reports[id] = TaskStatus(TaskState.REJECTED, err="failed to pull", node_condition=condition)
        else:
            self.images.add(image)
            self._reports[id] = TaskStatus(TaskState.COMPLETE)
        self._reported.set()

    def _can_get(self, image: str) -> bool:
        return image in self.images or self.can_pull(image)

    def _drive(self, task_id: str) -> None:
        self._drivers[task_id] = asyncio.create_task(self._driven(task_id, self.tasks[task_id]))

    async def _driven(self, task_id: str, held: AgentTask) -> None:
        state = await self._run_container(task_id, held)
        held.is_running = False
        self._report(task_id, held, state)
        del self._drivers[task_id]
        if held.is_forgotten:
            self.tasks.pop(task_id, None)

    async def _run_container(self, task_id: str, held: AgentTask) -> TaskState:
        """Do all that a task goes through; return how it ended."""
        await self._work()
        if held.must_stop:
            return TaskState.SHUTDOWN
        if self.fault == DISK_FULL:
            held.node_condition = DISK_FULL
            return TaskState.REJECTED
        container = held.assigned.revision.task_template.container_spec
        if not self._can_get(container.image) or any(m.source in self.missing_paths for m in container.mounts):
            return TaskState.REJECTED
        self.images.add(container.image)
        self._create_container(held)
        self._report(task_id, held, TaskState.READY)
        await _until(held, lambda: held.must_stop or held.assigned.task.desired_state >= TaskState.RUNNING)
        await self._prepare_start(held)
        if held.must_stop:
            return TaskState.SHUTDOWN
        if BROKEN in held.assigned.revision.task_template.container_spec.image:
            return TaskState.FAILED
        held.is_running = True
        self._started(self, held)
        self._report(task_id, held, TaskState.STARTING)
        is_unwell = UNWELL in held.assigned.revision.task_template.container_spec.image
        await self._until_or(UNHEALTHY_SECONDS if is_unwell else self._rng.uniform(*HEALTH_SECONDS), held)
        if held.is_running and not held.must_stop:
            if is_unwell:
                return TaskState.FAILED
            self._report(task_id, held, TaskState.RUNNING)
            if CRASHING in container.image and await self._until_or(self._rng.uniform(*CRASH_SECONDS), held):
                return TaskState.FAILED
            is_job = held.assigned.task.desired_state is TaskState.COMPLETE
            has_worked = await self._until_or(self._rng.uniform(*self.job_seconds) if is_job else None, held)
            if has_worked:
                self.on_completed(held)
                return TaskState.COMPLETE
        if not held.is_running:
            return TaskState.FAILED
        await self._work()
        return TaskState.SHUTDOWN

    def _create_container(self, held: AgentTask) -> None:
        held.container = ContainerStatus(held.assigned.task.id)

    async def _prepare_start(self, held: AgentTask) -> None:
        await self._work()

    async def _until_or(self, seconds: float | None, held: AgentTask) -> bool:
        """Wait until a container must stop or ends; return whether so many seconds were over first."""
        try:
            async with asyncio.timeout(seconds):
                await _until(held, lambda: held.must_stop or not held.is_running)
        except TimeoutError:
            await self._goes_on.wait()
            return True
        return False

    async def _work(self) -> None:
        await asyncio.sleep(self._rng.uniform(*STEP_SECONDS))
        await self._runtime_responds.wait()
        await self._goes_on.wait()

    def _report(self, task_id: str, held: AgentTask, state: TaskState) -> None:
        held.status = state
        self._reports[task_id] = held.report
        self._reported.set()


async def _until(held: AgentTask, holds: Callable[[], bool]) -> None:
    while not holds():
        held.changed.clear()
        await held.changed.wait()
