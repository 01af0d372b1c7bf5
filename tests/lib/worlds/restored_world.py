"""A `VolumeWorld` whose managers can be restored from an older snapshot, while the nodes keep what they have."""

from lib.worlds.volume_world import OperationWorld
from msgspec.structs import replace

from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.rules.storage.mount_claims import EXCLUSIVE_MOUNTS
from pyswarm.common.rules.tasks.task_ends import exit_of
from pyswarm.common.specs.storage.volume_options import is_named_volume
from pyswarm.manager.core.dispatcher.required_volumes import required_volumes_on
from pyswarm.manager.core.tasks.task_data import name_in_slot
from pyswarm.manager.core.volumes.cluster_users import named_mounts
from pyswarm.manager.features.volumes.inventory.moved_volumes import follow_moved_volume
from pyswarm.manager.features.volumes.inventory.progress import expect_inventories, finish_inventory, overdue_changes
from pyswarm.manager.features.volumes.inventory.reports import record_inventory
from pyswarm.manager.features.volumes.recovery import end_after_cluster_restore
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1 import node_storage_pb2 as pb


class RestoredWorld(OperationWorld):
    def __init__(self) -> None:
        super().__init__()
        for node in list(self.snapshot.nodes()):
            features = (*node.description.features, EXCLUSIVE_MOUNTS)
            self.apply([Update(replace(node, description=replace(node.description, features=features)))])
        self.disks: dict[str, pb.NodeStorageReport] = {}
        """What each node had when the managers were lost."""

    def back_up(self) -> Snapshot:
        self.clock.advance(60)
        return self.snapshot

    def restore(self, backup: Snapshot) -> None:
        """No node acts before its `report`."""
        self.disks = {node.id: self._report_of(node.id) for node in self.snapshot.nodes()}
        self.clock.advance(60)
        self.snapshot = backup
        self.elect()
        self.apply(expect_inventories(self.snapshot).changes)
        self.apply(end_after_cluster_restore(self.snapshot, now=self.clock.now()).changes)
        for node in list(self.snapshot.nodes()):
            self.dead.add(node.id)
            self.set_state(node.id, NodeState.UNKNOWN)

    def report(self, *node_ids: str) -> None:
        """Let the nodes connect and report, one after the other. Tasks may start in between."""
        for node_id in node_ids:
            self.connect(node_id)
            self.dead.discard(node_id)
            self.rounds(20)

    def connect(self, node_id: str) -> None:
        """Let a node report. Its agent does nothing else yet."""
        self.apply([Update(self.in_state(node_id, NodeState.READY))])
        self.apply(record_inventory(self.snapshot, node_id, self.disks[node_id]).changes)
        assert not record_inventory(self.snapshot, node_id, self.disks[node_id]).changes, "a new leader repeats it"
        self._run_inventory_loop()
        self.apply(finish_inventory(self.snapshot, node_id).changes)

    def round(self, *, not_after: float = float("inf")) -> float | None:
        self._run_inventory_loop()
        return super().round(not_after=not_after)

    def _agent_step(self, task: Task) -> bool:
        """A node starts no task whose required volume it lacks."""
        if task.is_wanted and task.node_id in self.disks:
            present = {entry.volume.name for entry in self.disks[task.node_id].volumes}
            if task.state < TaskState.RUNNING and required_volumes_on(self.snapshot, task.node_id).keys() - present:
                return False
        return super()._agent_step(task)

    def _run_inventory_loop(self) -> None:
        self.apply(overdue_changes(self.snapshot, has_time_run_out=False))
        while self.apply(follow_moved_volume(self.snapshot, now=self.clock.now()).changes):
            pass

    def _report_of(self, node_id: str) -> pb.NodeStorageReport:
        """The records are right as long as the managers live."""
        report = pb.NodeStorageReport(inventory=pb.NodeInventory())
        labels = {
            name: mount.volume.labels
            for service in self.snapshot.services()
            for name, mount in named_mounts(self.snapshot, service)
            if mount.volume is not None
        }
        for location in self.snapshot.found_by(DataLocation, "node", node_id):
            volume = report.volumes.add().volume
            volume.name, volume.created_at = location.name_on_node, location.created_at
            volume.labels.update(labels.get(location.name_on_node, {}))

        for task in self.snapshot.tasks_of_node(node_id):
            revision = self.snapshot.revision_of(task)
            assert revision is not None
            report.inventory.tasks.add(
                id=task.id,
                service_id=task.service_id,
                service_name=revision.service_name,
                slot=task.slot,
                started_at=task.status.running_at,
                is_running=task.state is TaskState.RUNNING,
                keeps_files=task.keeps_files,
                volumes=_volumes_of(revision, task.slot),
                written_paths=sorted(host_data_paths(revision.task_template)),
                exit_code=exit_of(task).exit_code,
                error=task.status.err,
            )
        return report

    def join_again(self, node_id: str, new_id: str) -> None:
        """The machine of a removed node joins under a new id, with its volumes and without containers."""
        self.disks[new_id] = pb.NodeStorageReport(volumes=self.disks[node_id].volumes, inventory=pb.NodeInventory())
        model = next(iter(self.snapshot.nodes()))
        self.join(replace(model, id=new_id, number=99, description=replace(model.description, hostname=new_id)))


def _volumes_of(revision: Revision, slot: int) -> dict[str, bool]:
    """A node lists the volumes of every driver."""
    mounts = filter(is_named_volume, mounts_of(revision.task_template))
    return {name_in_slot(mount.source, revision.service_name, slot): not mount.read_only for mount in mounts}
