"""A `World` for tests of volumes: tasks are slow to stop, and every overlap of two writers is recorded.

It schedules as the leader does, with one long-lived table, so a task that is never woken stays pending.
"""

from collections import Counter
from typing import Any

from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import IMAGE_PREFETCH, VOLUME_JOBS
from pyswarm.common.rules.storage.mount_claims import EXCLUSIVE_MOUNTS
from pyswarm.common.specs.storage.failover import ALWAYS, FAILOVER_LABEL
from pyswarm.manager.api.explain.volume_warnings import volume_warnings
from pyswarm.manager.core.leader.dirty import DirtySet
from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.core.volumes.records import create_or_update, record_for
from pyswarm.manager.features.volumes import sets
from pyswarm.manager.features.volumes.phases import location_changes
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, UpdateConfig, VolumeSpec
from pyswarm.proto.model.states import MountType, TaskState, UpdateOrder
from pyswarm.proto.model.volumes import OperationKind, OperationPhase, OperationVolume, VolumeOperation

LOCAL = Mount(MountType.VOLUME, "pg", "/data")
NFS = replace(LOCAL, volume=VolumeSpec(options={"type": "nfs", "device": "nas:/pg"}))
PLUGIN = replace(LOCAL, volume=VolumeSpec("rexray"))
BIND = Mount(MountType.BIND, "/srv/pg", "/data")
FAILS_OVER = {FAILOVER_LABEL: ALWAYS}
"""The labels of a service that waits neither for its data nor for a lost writer."""
START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)

STOP_ROUNDS = 6


def exclusive(mount: Mount) -> Mount:
    return replace(mount, exclusive=True)


def read_only(mount: Mount) -> Mount:
    return replace(mount, read_only=True)


def mounting(*mounts: Mount, name: str = "db", image: str = "db:1", on: str = "", **options: Any) -> ServiceSpec:
    """Return a spec with these mounts; `on` constrains it to one node."""
    if on:
        options["constraints"] = (f"node.id=={on}",)
    return a_service_spec(name, container=ContainerSpec(image, mounts=mounts), **options)


class VolumeWorld(World):
    def __init__(self, nodes: int = 3, *, old_agents: tuple[str, ...] = ()) -> None:
        super().__init__(nodes)
        self._waiting = PendingTasks(self.snapshot)
        self._stop_rounds: Counter[str] = Counter()
        self.hung: set[str] = set()
        """Tasks that do not stop."""
        self.has_overlapped = False
        """Whether two tasks have ever run with the same writable storage. Tasks of a lost node count as running."""
        for node in list(self.snapshot.nodes()):
            features = () if node.id in old_agents else (EXCLUSIVE_MOUNTS, IMAGE_PREFETCH)
            description = replace(node.description, features=features, allowance=Allowance())
            self.apply([Update(replace(node, description=description))])

    def run(self, *specs: ServiceSpec) -> None:
        """Create or update the services together, and settle."""
        for spec in specs:
            if self.snapshot.service_by_name(spec.name) is None:
                self.create(spec)
            else:
                self.update(spec)
        self.settle()

    def rounds(self, count: int) -> None:
        for _ in range(count):
            self.round(not_after=self.clock.now() + 30)

    def remove(self, name: str) -> None:
        self.apply(remove_service(self.snapshot, self.service(name).id).changes)

    def remove_node(self, node_id: str) -> None:
        self.apply(remove_node(self.snapshot, node_id, force=True, now=self.clock.now()).changes)

    def relocate(self, name: str, source: str, destination: str) -> None:
        """Write what the commit of a move or a restore writes."""
        self.apply([create_or_update(self.snapshot, record_for(self.snapshot, name, source))])
        record = sets.relocated(
            self.snapshot, record_for(self.snapshot, name, source), destination, now=self.clock.now()
        )
        self.apply([Update(record), *location_changes(self.snapshot, [record]).changes])

    def elect(self) -> None:
        """A new leader knows only what is stored."""
        self._waiting = PendingTasks(self.snapshot)

    def nodes_of(self, name: str) -> list[str]:
        return sorted(task.node_id for task in self.running(name))

    def completed_on(self, name: str) -> list[str]:
        return [task.node_id for task in self.tasks(name) if task.state is TaskState.COMPLETE]

    def wait_reason(self, name: str) -> str:
        (reason,) = {task.status.err for task in self.tasks(name) if task.is_live and task.state is TaskState.PENDING}
        return reason

    def warnings(self, *specs: ServiceSpec) -> list[str]:
        return volume_warnings(self.snapshot, specs)

    def _schedule(self) -> bool:
        changed = False
        self._waiting.retry_due_tasks(now=self.clock.now())
        while not self._waiting.is_done:
            tasks = self._waiting.take(100, self.snapshot)
            changes = schedule(self.snapshot, tasks, now=self.clock.now(), table=self._waiting.table).changes
            self._waiting.decided(tasks, changes, self.snapshot)
            changed |= self.apply(changes)
        return changed

    def _agent_step(self, task: Task) -> bool:
        if task.state is TaskState.RUNNING and not task.is_wanted:
            if task.id in self.hung:
                return False
            self._stop_rounds[task.id] += 1
            if self._stop_rounds[task.id] < STOP_ROUNDS:
                return True
        return super()._agent_step(task)

    def _commit(self, changes: list[Change]) -> None:
        self.snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
        self._waiting.apply_commit(Commit(self.snapshot.version, events, self.snapshot))
        writers: Counter[tuple[str, str]] = Counter()
        for task in self.snapshot.tasks():
            if task.state is TaskState.RUNNING and (revision := self.snapshot.revision_of(task)) is not None:
                for mount in revision.task_template.container_spec.mounts:
                    source = mount.source.replace("{{.Task.Slot}}", str(task.slot))
                    writers[source, "" if mount.volume else task.node_id] += not mount.read_only
        self.has_overlapped |= max(writers.values(), default=0) > 1


class OperationWorld(VolumeWorld):
    """Writes the records of operations by hand."""

    def __init__(self) -> None:
        self.dirty = DirtySet()
        super().__init__()
        for node in list(self.snapshot.nodes()):
            self.apply([Update(replace(node, description=replace(node.description, features=(VOLUME_JOBS,))))])

    def begin(self, source: str, destination: str, *names: str, kind: OperationKind = OperationKind.MOVE) -> None:
        self.operation_id = self.new_id()
        operation = VolumeOperation(
            self.operation_id,
            kind=kind,
            phase=OperationPhase.STOPPING,
            volumes=tuple(OperationVolume(name=name) for name in names or ("pg",)),
            source_node_id=source,
            destination_node_id=destination,
        )
        self.apply([Create(operation)])

    def finish(self, phase: OperationPhase = OperationPhase.SUCCEEDED) -> None:
        operation = self.snapshot.find(VolumeOperation, self.operation_id)
        assert operation is not None
        source, destination = operation.source_node_id, operation.destination_node_id
        for name in [volume.name for volume in operation.volumes if phase is OperationPhase.SUCCEEDED]:
            self.relocate(name, source, destination)
        self.clock.advance(1)
        self.apply([Update(replace(operation, phase=phase))])
        self.settle()

    def move(self, source: str, destination: str, *names: str, kind: OperationKind = OperationKind.MOVE) -> None:
        self.begin(source, destination, *names, kind=kind)
        self.settle()
        self.finish()

    def _commit(self, changes: list[Change]) -> None:
        snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
        self.dirty.mark_commit(Commit(snapshot.version, events, snapshot))
        super()._commit(changes)
