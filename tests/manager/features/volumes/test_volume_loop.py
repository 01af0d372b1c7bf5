"""The leader's loop for volumes and the servicer for reports, on a real store and writer."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from lib.managers.features import PARTS
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node
from lib.util.entropy import SeededEntropy
from lib.worlds.pool_world import database
from msgspec.structs import replace

from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.manager.api.needs import NeedsServicer
from pyswarm.manager.api.path_queries import PathQueries
from pyswarm.manager.core.leader.failures import FailureLog
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.features.volumes import loop, transitions
from pyswarm.manager.features.volumes.api.volumes import VolumesServicer
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.feature import volumes as volumes_feature
from pyswarm.manager.features.volumes.jobs import jobs_on
from pyswarm.manager.features.volumes.reports import VolumeReportsServicer
from pyswarm.manager.store.changes import Create, Plan
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.volumes import (
    ClusterVolume,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    VolumeOperation,
)
from pyswarm.proto.v1 import needs_pb2, types_pb2, volumes_pb2
from pyswarm.proto.v1 import volume_jobs_pb2 as pb


class Leader:
    def __init__(self) -> None:
        self.store, self.clock, self.pools = Store(), FakeClock(), PoolReports()
        self.consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=self.clock, entropy=SeededEntropy(1))

    async def start_move(self, name: str) -> None:
        operation = VolumeOperation(
            name,
            kind=OperationKind.MOVE,
            phase=OperationPhase.STOPPING,
            volumes=(OperationVolume(name, name, new_copy_id="new", old_copy_id="old"),),
            source_node_id="a",
            destination_node_id="b",
        )
        await self.writer.write([Create(ManagedVolume(name, name=name, node_id="a")), Create(operation)])

    def phase(self, id: str) -> OperationPhase:
        operation = self.store.view.find(VolumeOperation, id)
        assert operation is not None
        return operation.phase

    async def until(self, id: str, phase: OperationPhase) -> None:
        _, commits = self.store.view_and_watch(loop.KINDS)
        with commits:
            async with asyncio.timeout(30):
                while self.phase(id) is not phase:
                    await anext(commits)

    async def report(self, node_id: str, job: pb.VolumeJob) -> None:
        set_caller(Caller(node_id=node_id))
        result = pb.VolumeJobResult(job_id=job.id, volumes=[pb.JobVolumeResult(name=job.volumes[0].name)])
        await VolumeReportsServicer(
            store=self.store, writer=self.writer, clock=self.clock, pools=self.pools
        ).ReportVolumeJob(result, None)


@asynccontextmanager
async def leading() -> AsyncIterator[Leader]:
    leader = Leader()
    await leader.writer.write([Create(a_cluster(version=0))])
    for node in map(a_node, "ab"):
        description = replace(node.description, features=(VOLUME_JOBS,))
        await leader.writer.write([Create(replace(node, version=0, description=description))])
    async with asyncio.TaskGroup() as group:
        task = group.create_task(
            run_loops(
                [
                    Loop(
                        "volumes",
                        loop.VolumeLoop(leader.store, leader.writer, leader.clock, SeededEntropy(2), leader.pools).run,
                    )
                ],
                FailureLog(leader.clock),
            )
        )
        yield leader
        task.cancel()


async def test_the_loop_decides_nothing_until_there_is_a_volume(monkeypatch: pytest.MonkeyPatch):
    calls: list[object] = []
    monkeypatch.setattr(loop, "HOUSEKEEPING_SECONDS", 0.0)
    monkeypatch.setattr(loop, "plan_schedule", lambda snapshot, **_: calls.append(snapshot) or Plan())
    async with leading() as leader:
        for number in range(20):
            await leader.writer.write([Create(replace(a_node(f"n{number}"), version=0))])
            await asyncio.sleep(0)
        assert not calls
        await leader.start_move("pg")
        await leader.until("pg", OperationPhase.SEALING)
        assert calls


async def test_only_the_first_report_of_a_jobs_own_node_advances_a_move():
    async with leading() as leader:
        await leader.start_move("pg")
        await leader.until("pg", OperationPhase.SEALING)
        for node_id, other_id, phase in [
            ("a", "b", OperationPhase.COPYING),
            ("b", "a", OperationPhase.ACTIVATING),
            ("b", "a", OperationPhase.SUCCEEDED),
        ]:
            (job,), version = jobs_on(leader.store.view, node_id), leader.store.view.version
            await leader.report(other_id, job)
            assert leader.store.view.version == version
            await leader.report(node_id, job)
            await leader.report(node_id, job)
            assert (leader.phase("pg"), leader.store.view.version) == (phase, version + 1)


@pytest.mark.long
@pytest.mark.parametrize("is_in_write", [False, True], ids=["decision", "write"])
async def test_an_error_about_one_volume_ends_neither_the_loop_nor_other_operations(
    monkeypatch: pytest.MonkeyPatch, is_in_write: bool
):
    advance = transitions.advance

    def faulty(snapshot: Any, operation_id: str, **options: float) -> Plan:
        if operation_id != "bad":
            return advance(snapshot, operation_id, **options)
        if is_in_write:
            return Plan((Create(ManagedVolume("huge", name="x" * 2**24)),))
        raise KeyError(operation_id)

    monkeypatch.setattr(loop, "advance", faulty)
    async with leading() as leader:
        await leader.start_move("bad")
        await leader.start_move("pg")
        await leader.until("pg", OperationPhase.SEALING)


async def test_a_cluster_volume_is_created_updated_reported_and_removed_through_the_servicers():
    async with leading() as leader:
        parts = {"store": leader.store, "writer": leader.writer, "clock": leader.clock, "pools": leader.pools}
        volumes = VolumesServicer(consensus=leader.consensus, entropy=SeededEntropy(3), **parts)
        set_caller(Caller(node_id="a"))
        request = volumes_pb2.CreateClusterVolumeRequest(name="pg", options={"standby": "1m"}, labels={"team": "x"})
        id = (await volumes.CreateClusterVolume(request, None)).id
        assert (await volumes.CreateClusterVolume(request, None)).id == id
        change = volumes_pb2.UpdateClusterVolumeRequest(name="pg", options={"standby": "", "limit-bytes": "1G"})
        assert (await volumes.UpdateClusterVolume(change, None)).cluster.options == {"limit-bytes": "1G"}

        report = pb.PoolReport(volumes=[pb.PoolVolumeReport(volume_id=id, epoch=5)])
        await VolumeReportsServicer(**parts).ReportPool(report, None)
        listing = await volumes.ListManagedVolumes(volumes_pb2.ListManagedVolumesRequest(), None)
        assert listing.cluster_status[0].state == "conflict"

        await volumes.RemoveClusterVolume(volumes_pb2.RemoveClusterVolumeRequest(name="pg"), None)
        (job,) = jobs_on(leader.store.view, "a")
        await leader.report("a", job)
        assert (job.action, leader.store.view.count("volume")) == (pb.VolumeJob.DESTROY, 0)


async def test_the_servicers_compare_a_new_limit_with_the_reported_use():
    async with leading() as leader:
        volume = ManagedVolume("v", name="pg", node_id="a", cluster=ClusterVolume(copy_id="c", epoch=1))
        await leader.writer.write([Create(volume)])
        report = pb.PoolReport(volumes=[pb.PoolVolumeReport(volume_id="v", used_bytes=2 << 30)])
        leader.pools.add(leader.store.view, "a", report, now=leader.clock.now())
        parts = {"store": leader.store, "writer": leader.writer, "clock": leader.clock, "pools": leader.pools}
        volumes = VolumesServicer(consensus=leader.consensus, entropy=SeededEntropy(3), **parts)
        set_caller(Caller(node_id="a"))
        change = volumes_pb2.UpdateClusterVolumeRequest(name="pg", options={"limit-bytes": "1G"})
        with pytest.raises(FailedPrecondition, match="uses 2GiB"):
            await volumes.UpdateClusterVolume(change, None)

        needs = NeedsServicer(
            leader.store, PathQueries(lambda *_: False, SeededEntropy(4)), [volumes_feature(PARTS, leader.pools)]
        )
        spec = to_message(database("pg", limit_bytes="1G"), types_pb2.ServiceSpec)
        response = await needs.ListUnmetNeeds(needs_pb2.ListUnmetNeedsRequest(services=[spec]), None)
        assert any("uses 2GiB" in warning for warning in response.warnings)
