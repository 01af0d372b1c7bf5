"""The managers' real decisions about one volume with `standby: sync`, on a real snapshot.

The store has no service. A node runs the database while its last assignment allows that, so operations do not wait
for tasks to stop, as the real ones do. Only the job SEAL does.
"""

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from lib.specs.builders import a_cluster, a_node, counting_ids, with_overlay
from lib.sync_sim.machine import COPY_ID, DEVICE_ID, VOLUME_ID
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import (
    CLUSTER_VOLUMES,
    RETAINED_STANDBYS,
    SYNC_VOLUMES,
    VOLUME_JOBS,
)
from pyswarm.common.specs.storage.cluster_volumes import DEVICE_MIN_BYTES
from pyswarm.manager.core.volumes.cluster_state import cluster_of, current_operation, is_usable, with_cluster
from pyswarm.manager.features.volumes.cluster.arbitration import arbitrate
from pyswarm.manager.features.volumes.cluster.builders import new_cluster_volume
from pyswarm.manager.features.volumes.cluster.housekeeping import maintain_volume
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.reconcile import apply_report
from pyswarm.manager.features.volumes.cluster.requests import fail_over
from pyswarm.manager.features.volumes.cluster.standbys import plan_standbys
from pyswarm.manager.features.volumes.cluster.takeovers import plan_failover
from pyswarm.manager.features.volumes.jobs import jobs_on
from pyswarm.manager.features.volumes.recovery import end_after_cluster_restore
from pyswarm.manager.features.volumes.requests import move
from pyswarm.manager.features.volumes.results import apply_result
from pyswarm.manager.features.volumes.transitions import advance, cancel, clean_up_volume, unfinished_operations
from pyswarm.manager.store.changes import Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import Availability, NodeState, Role
from pyswarm.proto.model.volumes import ManagedVolume, SyncDevice
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

NODE_IDS: Final = ("n1", "n2", "n3")
DOWN_SECONDS: Final = 3.0


class Assignment(NamedTuple):
    jobs: tuple[pb.VolumeJob, ...] = ()
    has_task: bool = False


class Leader:
    """The volume starts on n1, as after its creation. `skipped_seconds` is added to the managers' clock."""

    def __init__(self, note: Callable[[str], None]) -> None:
        self._note = note
        self._new_id = counting_ids("operation").__next__
        self._assignments: dict[str, Assignment] = {}
        self._heard_at: dict[str, float] = {}
        self.skipped_seconds = 0.0
        self.reports = PoolReports()
        nodes = (_worker(id, number) for number, id in enumerate(NODE_IDS, 1))
        self.snapshot = Snapshot.of(a_cluster(), *nodes, version=1)
        options = {"standby": "sync", "limit-bytes": str(DEVICE_MIN_BYTES)}
        volume = new_cluster_volume("pg", options, {}, self.now, lambda: VOLUME_ID)
        device = SyncDevice(DEVICE_ID, size_bytes=DEVICE_MIN_BYTES)
        volume = with_cluster(volume, copy_id=COPY_ID, epoch=1, highest_epoch=1, device=device)
        self._commit(Plan((Create(replace(volume, node_id="n1", node_name="n1")),)))
        self.elect()

    @property
    def now(self) -> float:
        return asyncio.get_running_loop().time() + self.skipped_seconds

    @property
    def volume(self) -> ManagedVolume:
        volume = self.snapshot.find(ManagedVolume, VOLUME_ID)
        assert volume is not None
        return volume

    @property
    def device(self) -> SyncDevice:
        device = cluster_of(self.volume).device
        assert device is not None
        return device

    def elect(self) -> None:
        self.reports.reset(now=self.now)
        self._heard_at = dict.fromkeys(NODE_IDS, asyncio.get_running_loop().time())

    def decide(self) -> None:
        now = self.now
        for id, heard_at in self._heard_at.items():
            if asyncio.get_running_loop().time() > heard_at + DOWN_SECONDS:
                self._set_state(id, NodeState.DOWN)
        self._commit(plan_failover(self.snapshot, self.reports, now=now, new_id=self._new_id))
        for operation in unfinished_operations(self.snapshot):
            self._commit(advance(self.snapshot, operation.id, leading_since=self.reports.since, now=now))

    def keep_house(self) -> None:
        self._commit(plan_standbys(self.snapshot, self.reports, now=self.now))
        self._commit(clean_up_volume(self.snapshot, VOLUME_ID, now=self.now))
        self._commit(maintain_volume(self.snapshot, VOLUME_ID, self.reports, now=self.now))

    # -- the nodes' calls

    def heartbeat(self, node_id: str) -> Assignment:
        self._heard_at[node_id] = asyncio.get_running_loop().time()
        self._set_state(node_id, NodeState.READY)
        if node_id not in self._assignments:
            volume = self.volume
            operation = current_operation(self.snapshot, volume)
            has_task = volume.node_id == node_id and is_usable(volume) and not (operation and operation.holds_tasks)
            self._assignments[node_id] = Assignment(jobs_on(self.snapshot, node_id), has_task)
        return self._assignments[node_id]

    def arbitrate(self, node_id: str, request: pb.ArbitrationRequest) -> None:
        self._commit(arbitrate(self.snapshot, node_id, request, now=self.now))

    def report_pool(self, node_id: str, report: pb.PoolReport) -> None:
        pool = self.reports.add(self.snapshot, node_id, report, now=self.now)
        self._commit(apply_report(self.snapshot, node_id, pool, now=self.now))

    def report_result(self, node_id: str, result: pb.VolumeJobResult) -> None:
        self._commit(apply_result(self.snapshot, node_id, result, now=self.now))

    # -- a user's requests

    def move(self, node_id: str) -> None:
        self._commit(move(self.snapshot, self.volume, to_node=node_id, now=self.now, new_id=self._new_id))

    def fail_over(self) -> None:
        self._commit(fail_over(self.snapshot, self.volume, pools=self.reports, now=self.now, new_id=self._new_id))

    def cancel_failing_operation(self) -> None:
        if (operation := current_operation(self.snapshot, self.volume)) is not None and operation.retry.error:
            self._commit(cancel(self.snapshot, operation, now=self.now))

    def restore(self, backup: Snapshot) -> None:
        self.snapshot = backup.with_changes((), version=self.snapshot.version + 1)
        self._commit(replace(end_after_cluster_restore(self.snapshot, now=self.now), why="restored from a backup"))
        self.elect()

    def set_availability(self, node_id: str, availability: Availability) -> None:
        node = self._node(node_id)
        self._commit(Plan((Update(replace(node, spec=replace(node.spec, availability=availability))),)))

    def _set_state(self, node_id: str, state: NodeState) -> None:
        if (node := self._node(node_id)).status.state is not state:
            changed = replace(node, status=replace(node.status, state=state, changed_at=self.now))
            self._commit(Plan((Update(changed),), why=f"{node_id} is {state.name}"))

    def _node(self, node_id: str) -> Node:
        node = self.snapshot.node(node_id)
        assert node is not None
        return node

    def _commit(self, plan: Plan) -> None:
        if plan.changes:
            self.snapshot = self.snapshot.with_changes(plan.changes, version=self.snapshot.version + 1)
            self._assignments = {}
            volume, device = self.volume, self.device
            pair = f"{volume.node_id}+{device.standby_node_id} epoch {cluster_of(volume).epoch}"
            self._note(f"leader: {plan.why} [{pair}, counter {device.counter}, in sync: {device.is_in_sync}]")


def _worker(id: str, number: int) -> Node:
    node = with_overlay(a_node(id), number)
    description = replace(node.description, features=(CLUSTER_VOLUMES, RETAINED_STANDBYS, SYNC_VOLUMES, VOLUME_JOBS))
    return replace(node, role=Role.WORKER, description=description)
