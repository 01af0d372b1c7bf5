"""The agent's task set: applies assignments, runs a controller for each task, and collects statuses to report.

It knows nothing of sessions (`dispatcher/session.py`): assignments come in, statuses go out through `Reporter`. Tasks
therefore keep running whether or not a manager is reachable.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from weakref import WeakValueDictionary

from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.common.concurrency.retry import retry, skip_repeats
from pyswarm.common.log import get_logger
from pyswarm.common.specs.storage.volume_options import is_cluster_mount
from pyswarm.common.values.container_name import task_id_of
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.objects import NodeDescription, TaskStatus
from pyswarm.proto.model.spec import TaskSpec, mounts_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.dispatcher.assignments import AssignmentUpdate
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.interfaces import (
    DependencyStore,
    ImagePeersPort,
    NoTaskVolumes,
    SecretFilesPort,
    TaskVolumesPort,
)
from pyswarm.worker.agent.stop_order import ServiceDependencies, end_in_order
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.controller import TaskController
from pyswarm.worker.agent.tasks.images import Images
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal
from pyswarm.worker.agent.tasks.network_request import accepts_connections, network_request_of, published_ports
from pyswarm.worker.agent.tasks.prefetch import Prefetcher
from pyswarm.worker.agent.tasks.record import boot_identity
from pyswarm.worker.agent.tasks.resources import TaskResources, resource_kinds
from pyswarm.worker.agent.tasks.steps import is_alive
from pyswarm.worker.agent.tasks.writer_guard import WriterGuard
from pyswarm.worker.network.port import NetworkPort
from pyswarm.worker.runtime.port import RuntimePort

log = get_logger(__name__)

WATCH_RETRY_SECONDS = 0.2


class Agent:
    def __init__(
        self,
        *,
        runtime: RuntimePort,
        network: NetworkPort,
        secrets: SecretFilesPort,
        journal: Journal,
        reporter: Reporter,
        clock: Clock,
        node_id: str,
        node: NodeDescription,
        volumes: DependencyStore | None = None,
        task_volumes: TaskVolumesPort | None = None,
        layers: ImagePeersPort | None = None,
        volume_jobs: DependencyStore | None = None,
        floating: DependencyStore | None = None,
        on_cluster_mount: Callable[[], None] = lambda: None,
        affected_service: Callable[[str], str] = lambda _volume: "",
        has_volume: Callable[[str], bool] = lambda _volume: False,
        paths: NodePaths | None = None,
        stop_order_file: Path | None = None,
    ) -> None:
        """`volumes` records which volumes hold services' data. Without `layers`, images come only from registries."""
        self.images = Images(runtime, layers)
        self._reporter = reporter
        self._on_cluster_mount = on_cluster_mount
        self._writers = WriterGuard(node_id, node)
        self._context = TaskContext(
            runtime=runtime,
            images=self.images,
            network=network,
            secrets=secrets,
            task_volumes=task_volumes or NoTaskVolumes(),
            journal=journal,
            report=self._report,
            clock=clock,
            node_id=node_id,
            node=node,
            acquire_mounts=self._writers.acquire,
            update_mounts=self._writers.assign,
            affected_service=affected_service,
            has_volume=has_volume,
            paths=paths,
        )
        self._resource_kinds = resource_kinds(self._context)
        self._stores: dict[str, DependencyStore] = {"payload": secrets, "logins": self.images.logins}
        """The stores of task dependencies, by kind."""
        self._stores["prefetch"] = Prefetcher(self._context, self._require_group)
        self._stores["depends_on"] = self._dependencies = ServiceDependencies(stop_order_file)
        if volumes is not None:
            self._stores["volume"] = volumes
        if layers is not None:
            self._stores["image"] = layers.assigned
        if volume_jobs is not None:
            self._stores["volume_job"] = volume_jobs
        if floating is not None:
            self._stores["floating"] = floating
        self._controllers: dict[str, TaskController] = {}
        self._companion_owners: dict[str, TaskController] = {}
        """Keyed by the container id of each init container and sidecar."""
        self._change_events: WeakValueDictionary[str, asyncio.Event] = WeakValueDictionary()
        """Keyed by task id; an entry exists while `wait_for_change` waits."""
        self._group: asyncio.TaskGroup | None = None
        self._network_task: asyncio.Task[None] | None = None
        self._containers: dict[str, pb.Container] = {}
        self._empty = asyncio.Event()
        self._is_shutting_down = False
        self._resumed = asyncio.Event()

    async def run(self) -> None:
        """Resume the journal's tasks and drive all tasks until cancelled."""
        accepted = self._context.journal.load()
        if accepted:
            self.images.logins.is_complete.clear()
        await self._context.network.start(
            {network_request_of(a): published_ports(a) if accepts_connections(a) else () for a in accepted}
        )
        await self._load_containers()
        live_ids = (task_id_of(id, c.config) for id, c in self._containers.items() if is_alive(c))
        await self._context.task_volumes.keep_only({*live_ids, *(task.task.id for task in accepted)})
        async with asyncio.TaskGroup() as group:
            self._group = group
            for task in accepted:
                self._start_controller(task)
            self._resumed.set()
            group.create_task(self._watch_containers(), name="watch-containers")
            self._network_task = group.create_task(self._context.network.run(), name="network")

    async def resumed(self) -> None:
        """Return once the journal's tasks and containers are loaded. Assignments and reports must wait for that."""
        await self._resumed.wait()

    # -- assignments

    def take(self, update: AssignmentUpdate) -> None:
        """Apply an assignment update. Dependencies are added before their tasks and removed after."""
        if update.networks:
            self._context.network.take(update.networks)
        if update.is_complete:
            for kind, store in self._stores.items():
                store.keep_only(update.needs.get(kind, {}))
            self.assign_all(update.tasks, update.parse_errors)
        else:
            for kind, store in self._stores.items():
                store.take(update.needs.get(kind, {}))
            for assignment in update.tasks:
                self.assign(assignment)
        for kind, id in update.withdrawn:
            if kind == "task":
                self.forget(id)
            elif kind in self._stores:
                self._stores[kind].forget((id,))
        for task_id, reason in update.parse_errors.items():
            self.refuse(task_id, reason)

    async def networks_applied(self) -> None:
        """Return once all network updates received so far have been applied."""
        await self._context.network.wait_until_applied()

    def assign_all(self, assignments: Iterable[AcceptedTask], parse_errors: Collection[str] = ()) -> None:
        """Apply a COMPLETE set: remove whatever is not in it, including unknown task containers.

        `parse_errors` lists the tasks in it that cannot be parsed; one that is already known here continues unchanged.
        """
        assigned = {a.task.id: a for a in assignments}
        for task_id in sorted(set(self._controllers) - set(assigned) - set(parse_errors)):
            self.forget(task_id)
        for assignment in assigned.values():
            self.assign(assignment)
        self.remove_leftovers(assigned)

    def remove_leftovers(self, assigned_ids: Collection[str]) -> None:
        """Remove the task containers that belong to none of the assigned tasks."""
        task_ids = {*assigned_ids, *self._controllers}
        leftovers: dict[str, list[str]] = {}
        for container_id in sorted(set(self._containers) - task_ids):
            config = self._containers[container_id].config
            if "pyswarm.task" in config.labels and (task_id := task_id_of(container_id, config)) not in task_ids:
                leftovers.setdefault(task_id, []).append(container_id)
        for task_id, container_ids in leftovers.items():
            self._require_group().create_task(self._remove_leftover(task_id, container_ids), name=f"leftover-{task_id}")

    def assign(self, assignment: AcceptedTask) -> None:
        controller = self._controllers.get(assignment.task.id)
        if controller is not None:
            if not controller.status.state.is_terminal:
                self._writers.assign(replace(assignment, spec=controller.spec))
            controller.assign(assignment)
        elif assignment.task.state.is_terminal:
            log.debug("ignoring a task that has already ended", task=assignment.task.id)
        elif self._is_shutting_down:
            log.info("not starting a new task: the machine is shutting down", task=assignment.task.id)
        else:
            assignment = replace(assignment, boot=boot_identity())
            try:
                self._context.journal.write(assignment)
            except OSError as error:
                # If the disk still fails, the task fails at its first step and the managers get the reason.
                log.warning("failed to write a new task to the journal", task=assignment.task.id, reason=error)
            self._start_controller(assignment)

    def refuse(self, task_id: str, reason: str) -> None:
        """Report a task as REJECTED, unless this node already runs it."""
        log.warning("failed to parse an assignment", task=task_id, reason=reason)
        if task_id not in self._controllers:
            rejected = TaskStatus(TaskState.REJECTED, timestamp=self._context.clock.now(), message="failed", err=reason)
            self._context.report(task_id, rejected)

    def forget(self, task_id: str) -> None:
        controller = self._controllers.get(task_id)
        if controller is not None:
            self._writers.unassign(task_id)
            controller.unassign()

    def statuses(self) -> dict[str, TaskStatus]:
        """Return every task's status: a new session reports those that the leader lacks."""
        return {id: c.status for id, c in self._controllers.items() if c.status.state > TaskState.ASSIGNED}

    def running_containers(self) -> dict[str, pb.Container]:
        """Return the containers of tasks that are running or paused, by container id."""
        return {
            id: container
            for id, container in self._containers.items()
            if (id in self._controllers or id in self._companion_owners) and is_alive(container)
        }

    async def end_tasks(self) -> None:
        """Stop every task gracefully and start no new ones, for machine shutdown. The final states are journaled."""
        self._is_shutting_down = True
        service_ids = {accepted.task.id: accepted.task.service_id for accepted in self._context.journal.load()}
        controllers: dict[str, list[TaskController]] = {}
        for task_id, controller in self._controllers.items():
            controllers.setdefault(service_ids.get(task_id, ""), []).append(controller)
        await end_in_order(controllers, self._dependencies.graph)
        await self._context.journal.synced()

    async def remove_everything(self) -> None:
        """Stop and remove all tasks and the node's network, when the node leaves its cluster."""
        self._stores["prefetch"].keep_only({})
        if "volume_job" in self._stores:
            self._stores["volume_job"].keep_only({})
        for task_id in sorted(self._controllers):
            self.forget(task_id)
        if self._controllers:
            self._empty.clear()
            await self._empty.wait()
        self.images.logins.keep_only({})
        self._dependencies.keep_only({})
        await self._context.secrets.remove_everything()
        await self._context.task_volumes.keep_only(())
        if self._network_task is not None:
            # Otherwise it would recreate what is being removed.
            self._network_task.cancel()
            await asyncio.wait({self._network_task})
        # Remove this last: pyswarmd checks its file to see whether anything is left.
        await self._context.network.remove_everything()

    # -- for the readers of logs: `log_merging.NodeTasks`

    def task_spec(self, task_id: str) -> TaskSpec | None:
        controller = self._controllers.get(task_id)
        return None if controller is None else controller.spec

    def client_attached(self, task_id: str) -> AbstractContextManager[None]:
        """Count a client of the task's main container for as long as the block runs."""
        controller = self._controllers.get(task_id)
        return nullcontext() if controller is None or controller.client is None else controller.client.attached()

    def has_ended(self, task_id: str) -> bool:
        controller = self._controllers.get(task_id)
        return controller is None or controller.status.state.is_terminal

    def container(self, container_id: str) -> pb.Container | None:
        """Prefer the controller's view: it includes call responses that the runtime's watch has not reported yet."""
        controller = self._controllers.get(container_id) or self._companion_owners.get(container_id)
        return self._containers.get(container_id) if controller is None else controller.container(container_id)

    async def wait_for_change(self, task_id: str) -> None:
        changed = self._change_events.setdefault(task_id, asyncio.Event())
        await changed.wait()

    def _announce_change(self, task_id: str) -> None:
        if self._change_events and (changed := self._change_events.pop(task_id, None)) is not None:
            changed.set()

    # -- controllers

    def _require_group(self) -> asyncio.TaskGroup:
        assert self._group is not None, "the agent is not running"
        return self._group

    def _start_controller(self, accepted: AcceptedTask) -> None:
        self._writers.assign(accepted)
        controller = TaskController(accepted, self._context, self._resource_kinds)
        self._controllers[accepted.task.id] = controller
        if any(map(is_cluster_mount, mounts_of(controller.spec))):
            self._on_cluster_mount()
        controller.observe(self._containers.get(accepted.task.id))
        for container_id in controller.companion_ids:
            self._companion_owners[container_id] = controller
            controller.observe_companion(container_id, self._containers.get(container_id))
        self._announce_change(accepted.task.id)
        self._require_group().create_task(self._drive(controller), name=f"task-{accepted.task.id}")

    async def _drive(self, controller: TaskController) -> None:
        await controller.run()
        self._writers.task_ended(controller.task_id)
        del self._controllers[controller.task_id]
        for container_id in controller.companion_ids:
            del self._companion_owners[container_id]
        self._announce_change(controller.task_id)
        if not self._controllers:
            self._empty.set()

    def _report(self, task_id: str, status: TaskStatus) -> None:
        if status.state.is_terminal:
            self._writers.task_ended(task_id)
        self._reporter.report(task_id, status)
        self._announce_change(task_id)

    # -- containers

    async def _load_containers(self) -> None:
        """Wait for the runtime and list its containers, before any task is evaluated."""
        containers = await retry(
            self._context.runtime.containers,
            on=Unavailable,
            delay=WATCH_RETRY_SECONDS,
            report=skip_repeats(lambda error: log.warning("waiting for the runtime", reason=error.message)),
        )
        for container in containers:
            self._observe(container)

    async def _watch_containers(self) -> None:
        while True:
            try:
                # A watch starts with the existing containers and misses those removed while no watch was open.
                present = {container.id for container in await self._context.runtime.containers()}
                for container_id in sorted(set(self._containers) - present):
                    self._observe(pb.Container(id=container_id, removed=True))
                async for container in self._context.runtime.watch():
                    self._observe(container)
            except Unavailable as error:
                log.warning("lost the connection to the runtime; reconnecting", reason=error.message)
            await asyncio.sleep(WATCH_RETRY_SECONDS)

    def _observe(self, container: pb.Container) -> None:
        self._writers.observe(container)
        if container.removed:
            self._containers.pop(container.id, None)
        else:
            self._containers[container.id] = container
        if (controller := self._controllers.get(container.id)) is not None:
            controller.observe(None if container.removed else container)
        elif (controller := self._companion_owners.get(container.id)) is not None:
            controller.observe_companion(container.id, None if container.removed else container)
        if controller is not None:
            self._announce_change(controller.task_id)

    async def _remove_leftover(self, task_id: str, container_ids: Sequence[str]) -> None:
        log.warning("removing a container that no task owns", container=", ".join(container_ids))
        companion_ids = [id for id in container_ids if id != task_id]
        try:
            await TaskResources(task_id, self._resource_kinds, may_exist=True, companion_ids=companion_ids).release()
        except SwarmError as error:
            log.error("failed to remove an orphaned container", container=task_id, reason=error.message)
        except OSError as error:
            log.error("failed to remove the files of an orphaned container", container=task_id, reason=error)
