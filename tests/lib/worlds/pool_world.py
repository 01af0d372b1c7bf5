"""A `World` whose nodes have fake pools. It runs all the leader's decisions about cluster volumes.

A node gets new jobs only when the dispatcher would wake its session. Subclasses inject faults through `is_faulty`,
`can_reach` and `time_on`.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from lib.fakes.pool import FakePool, FakeVolume, JobFailed, Writes
from lib.worlds.volume_world import mounting
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES, VOLUME_JOBS
from pyswarm.common.rules.storage.mount_claims import EXCLUSIVE_MOUNTS
from pyswarm.common.specs.storage.backup_labels import DEFAULT_LABEL, OFF
from pyswarm.manager.api.explain.events import cluster_events
from pyswarm.manager.core.dispatcher.volume_jobs import nodes_with_changed_jobs
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.core.volumes.cluster_state import cluster_of
from pyswarm.manager.core.volumes.cluster_users import ClusterUsers
from pyswarm.manager.features.volumes.automatic_moves import plan_automatic_moves
from pyswarm.manager.features.volumes.cluster.housekeeping import maintain_volume
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.reconcile import apply_report
from pyswarm.manager.features.volumes.cluster.requests import one_cluster_volume
from pyswarm.manager.features.volumes.cluster.snapshots import plan_snapshots
from pyswarm.manager.features.volumes.cluster.standbys import plan_standbys
from pyswarm.manager.features.volumes.cluster.status import cluster_status
from pyswarm.manager.features.volumes.cluster.takeovers import plan_conversion, plan_failover
from pyswarm.manager.features.volumes.jobs import jobs_on
from pyswarm.manager.features.volumes.lookup import one_volume
from pyswarm.manager.features.volumes.provisioning import plan_provisioning
from pyswarm.manager.features.volumes.recovery import end_after_cluster_restore
from pyswarm.manager.features.volumes.results import apply_result
from pyswarm.manager.features.volumes.schedule import plan_schedule
from pyswarm.manager.features.volumes.transitions import advance, clean_up_volume, unfinished_operations
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.spec import Mount, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.volumes import BackupTarget, ClusterVolume, ManagedVolume, VolumeOperation
from pyswarm.proto.v1.volume_jobs_pb2 import PoolReport, VolumeJob, VolumeJobResult
from pyswarm.proto.v1.volumes_pb2 import ClusterVolumeStatus

LEADER = "leader"


def database(*names: str, **options: str) -> ServiceSpec:
    """It has no backups unless `options` ask for them, so that no operation starts that a test does not expect."""
    spec = VolumeSpec("cluster", options={key.replace("_", "-"): value for key, value in options.items()})
    mounts = (Mount(MountType.VOLUME, name, f"/{name}", volume=spec) for name in names)
    return replace(mounting(*mounts), labels={DEFAULT_LABEL: OFF})


class PoolWorld(World):
    def __init__(self) -> None:
        super().__init__(3)
        node_ids, repositories = [node.id for node in self.snapshot.nodes()], dict[str, list[Writes]]()
        self.pools = {id: FakePool(partial(self._connect, id), repositories) for id in node_ids}
        self.jobs: dict[str, tuple[VolumeJob, ...]] = dict.fromkeys(node_ids, ())
        self.results: dict[str, dict[str, VolumeJobResult]] = {id: {} for id in node_ids}
        self.reports = PoolReports()
        self.failing: set[int] = set()
        """Actions that fail on every node."""
        self.without_reports: set[str] = set()
        """Nodes that send no pool report."""
        self.events: list[tuple[str, dict[str, str]]] = []
        self._woken: set[str] = set()
        self._results_in_flight: list[tuple[str, VolumeJobResult]] = []
        self._reports_in_flight: dict[str, PoolReport] = {}
        features = (CLUSTER_VOLUMES, EXCLUSIVE_MOUNTS, VOLUME_JOBS)
        for node in list(self.snapshot.nodes()):
            self.apply([Update(replace(node, description=replace(node.description, features=features)))])
        self.apply([Create(BackupTarget("offsite", url="/backups", key="00" * 32))])
        self.elect()

    @property
    def now(self) -> float:
        return self.clock.now()

    @property
    def cluster(self) -> ClusterVolume:
        return cluster_of(self.volume())

    def volume(self, name: str = "pg") -> ManagedVolume:
        return one_cluster_volume(self.snapshot, name)

    def status(self) -> ClusterVolumeStatus:
        return cluster_status(self.snapshot, self.volume(), self.reports, ClusterUsers(self.snapshot), now=self.now)

    def on(self, node_id: str, name: str = "pg") -> FakeVolume:
        return self.pools[node_id].volumes.get(self.volume(name).id, FakeVolume())

    def data(self, name: str = "pg") -> Writes:
        stored = self.on(self.volume(name).node_id, name)
        assert not stored.is_sealed
        return stored.copies[stored.active]

    def start(self, request: Callable[..., Plan], name: str = "pg", **options: Any) -> str:
        plan = request(self.snapshot, one_volume(self.snapshot, name, ""), now=self.now, new_id=self.new_id, **options)
        self.apply(plan.changes)
        operation = plan.written(VolumeOperation, 0)
        assert operation is not None
        return operation.id

    def operation(self, id: str) -> VolumeOperation:
        operation = self.snapshot.find(VolumeOperation, id)
        assert operation is not None
        return operation

    def perform(self, request: Callable[..., Plan], name: str = "pg", **options: Any) -> VolumeOperation:
        id = self.start(request, name, **options)
        self.until(lambda: self.operation(id).is_finished)
        self.steps()
        return self.operation(id)

    def elect(self) -> None:
        self.reports.reset(now=self.now)
        self._woken.update(self.pools)

    def remove_node(self, node_id: str) -> None:
        self.apply(remove_node(self.snapshot, node_id, force=True, now=self.now).changes)

    def restore_managers(self, backup: Snapshot) -> None:
        self.snapshot = backup
        self.apply(end_after_cluster_restore(backup, now=self.now).changes)
        self.elect()
        for id in self.pools:
            (self.kill if id in self.dead else self.reconnect)(id)

    def until(self, condition: Callable[[], object], *, steps_max: int = 100) -> None:
        for _ in range(steps_max):
            if condition():
                return
            self.step()
        raise AssertionError(f"the condition did not come true: {unfinished_operations(self.snapshot)}")

    def steps(self, *, after_seconds: float = 0.0) -> None:
        self.clock.advance(after_seconds)
        for _ in range(6):
            self.step()

    def step(self, seconds: float = 1.0) -> None:
        self.clock.advance(seconds)
        for id in self.pools:
            if self.is_working(id):
                self._work(id)
        self._lead()
        self.round(not_after=self.now)

    def is_faulty(self) -> bool:
        return False

    def can_reach(self, sender: str, receiver: str) -> bool:
        """Each is a node's id or LEADER."""
        return self.dead.isdisjoint((sender, receiver))

    def is_working(self, node_id: str) -> bool:
        return node_id not in self.dead

    def time_on(self, node_id: str) -> float:
        return self.now

    def run_job(self, node_id: str, job: VolumeJob) -> VolumeJobResult | None:
        """Return None if the job is still running."""
        if job.action in self.failing or self.is_faulty():
            return VolumeJobResult(job_id=job.id, error="no space left on device")
        return self.pools[node_id].run(job, self.time_on(node_id))

    def report(self, node_id: str) -> PoolReport:
        return self.pools[node_id].report(self.time_on(node_id))

    def _work(self, id: str) -> None:
        if id in self._woken and self.can_reach(LEADER, id) and not self.is_faulty():
            self._woken.remove(id)
            self.jobs[id] = jobs_on(self.snapshot, id)
        earlier, self.results[id] = self.results[id], {}
        for job in self.jobs[id]:
            if job.action in (VolumeJob.REPLICATE, VolumeJob.SYNC):
                self.run_job(id, job)
            elif job.action != VolumeJob.SERVE and not self.is_faulty():
                result = earlier.get(job.id) or self.run_job(id, job)
                self.results[id] |= {} if result is None else {job.id: result}
        if not self.can_reach(id, LEADER):
            return
        self._results_in_flight += [(id, result) for result in self.results[id].values() if not self.is_faulty()]
        if id not in self.without_reports:
            self._reports_in_flight.setdefault(id, self.report(id))

    def _connect(self, node_id: str, job: VolumeJob) -> FakePool:
        """A real receiver waits for the peer's SERVE job, so one that is on its way counts."""
        peer_id = job.peer_node_id
        is_on_its_way = peer_id in self._woken and self.can_reach(LEADER, peer_id)
        jobs = jobs_on(self.snapshot, peer_id) if is_on_its_way else self.jobs[peer_id]
        served = [(each.peer_node_id, each.operation_id) for each in jobs if each.action == VolumeJob.SERVE]
        if not self.can_reach(node_id, peer_id) or (node_id, job.operation_id) not in served or self.is_faulty():
            raise JobFailed("the peer is unreachable")
        return self.pools[peer_id]

    def _lead(self) -> None:
        now = self.now
        results, self._results_in_flight = self._results_in_flight, []
        for id, result in results:
            if self.is_faulty():
                self._results_in_flight.append((id, result))
            else:
                self.apply(apply_result(self.snapshot, id, result, now=now).changes)
        for id in list(self._reports_in_flight):
            if not self.is_faulty():
                pool = self.reports.add(self.snapshot, id, self._reports_in_flight.pop(id), now=now)
                self.apply(apply_report(self.snapshot, id, pool, now=now).changes)
        for operation in unfinished_operations(self.snapshot):
            self.apply(advance(self.snapshot, operation.id, leading_since=self.reports.since, now=now).changes)
        fail_over, provision = (partial(plan, pools=self.reports) for plan in (plan_failover, plan_provisioning))
        for planner in (fail_over, provision, plan_conversion, plan_automatic_moves, plan_schedule, plan_snapshots):
            self.apply(planner(self.snapshot, now=now, new_id=self.new_id).changes)
        self.apply(plan_standbys(self.snapshot, self.reports, now=now).changes)
        for volume in list(self.snapshot.all(ManagedVolume)):
            self.apply(clean_up_volume(self.snapshot, volume.id, now=now).changes)
            if volume.cluster is not None:
                self.apply(maintain_volume(self.snapshot, volume.id, self.reports, now=now).changes)

    def _commit(self, changes: list[Change]) -> None:
        self.snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
        for event in events:
            self._woken |= nodes_with_changed_jobs(event, self.snapshot)
            self.events += cluster_events(event)
