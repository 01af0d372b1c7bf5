"""The final state of the replica scenario: every replica that can run does, and no update is stuck."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from lib.cluster_sim.replicas.disks import DiskModel
from lib.cluster_sim.replicas.model import Replica, is_open, name_of, replica_of, tasks_of, template_of
from lib.cluster_sim.replicas.room import RoomModel
from lib.cluster_sim.replicas.specs import works
from lib.cluster_sim.replicas.versions import VersionModel

from pyswarm.manager.store.formats import has_older_managers
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState, UpdateState


@dataclass
class Outcome:
    snapshot: Snapshot
    running_ids: set[str]
    """The tasks whose containers run."""
    disks: DiskModel
    room: RoomModel
    versions: VersionModel
    excuses: set[str] = field(default_factory=set)

    def problems(self) -> Iterator[str]:
        if has_older_managers(self.snapshot):
            yield "the format was not raised"
        if not all(map(is_open, self.snapshot.nodes())):
            yield "a node is not ready"
        for service in self.snapshot.services():
            yield from self._problems_of_service(service)

    def _problems_of_service(self, service: Service) -> Iterator[str]:
        tasks, mode = self.snapshot.tasks_of_service(service.id), service.spec.mode
        replicas = {replica_of(task) for task in tasks if task.desired_state < TaskState.REMOVE}
        wanted = mode.replicated.replicas if mode.replicated else self.snapshot.count("node")
        if len(replicas) != wanted and not mode.is_job:
            yield f"{service.spec.name} has {len(replicas)} replicas, not {wanted}"

        state = service.update_status.state
        is_updating = state.is_in_progress or (state is UpdateState.UNSET and self.versions.has_fallback(service))
        if is_updating and not any(task.is_live and task.state is TaskState.PENDING for task in tasks):
            yield f"the update of {service.spec.name} does not end"

        for replica in sorted(replicas):
            if problem := self._problem_of_replica(service, replica):
                yield problem

    def _problem_of_replica(self, service: Service, replica: Replica) -> str:
        tasks = tasks_of(self.snapshot, replica)
        name, live = name_of(self.snapshot, tasks[-1]), [task for task in tasks if task.is_live]
        if any(task.id in self.running_ids and task.state is TaskState.RUNNING for task in live):
            return ""
        if not live:
            is_over = service.spec.mode.is_job or self.versions.may_give_up(service, replica)
            return "" if is_over else f"{name} has no successor"

        runnable = [task for task in live if works(template_of(self.snapshot, task))]
        if len(runnable) < len(live) and self._correction_waits(service):
            self.excuses.add("a replica keeps failing, because the corrected version has no room")
            return ""
        if not runnable and self.versions.has_fallback(service):
            return f"{name} has a version that cannot run"
        if not all(map(self._must_wait, live)):
            return f"{name} could run, but is {live[-1].state.name}: {live[-1].status.err}"
        return ""

    def _correction_waits(self, service: Service) -> bool:
        tasks = self.snapshot.tasks_of_service(service.id)
        current = (task for task in tasks if task.is_live and task.spec_version == service.spec_version)
        return works(service.spec.task_template) and any(map(self._must_wait, current))

    def _must_wait(self, task: Task) -> bool:
        if task.state is not TaskState.PENDING:
            return False
        node_ids = self.room.nodes_with_room(self.snapshot, task)
        if not node_ids:
            return True

        if not self.disks.former_nodes(self.snapshot, task).issubset(node_ids):
            self.excuses.add("a slot that was added again waits for the node of its own older copy")
            return True
        return False
