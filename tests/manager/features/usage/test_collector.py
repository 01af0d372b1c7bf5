"""Samples on their way through a real dispatcher's sessions to the Usage service, on a virtual clock."""

import asyncio
import math
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from lib.scale.sessions import AgentSession, Leader, LoopClock, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import GIB, a_cluster, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.view import usage as view
from pyswarm.common.rules.node_support.agent_features import USAGE_SAMPLES
from pyswarm.common.usage_rows import SAMPLE_BYTES_MAX, SAMPLE_TASKS_MAX, TaskRow, pack_sample
from pyswarm.manager import time_slices
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.core.dispatcher.serving import node_watch
from pyswarm.manager.features.usage import servicer
from pyswarm.manager.features.usage.collector import LeaderUsage
from pyswarm.manager.features.usage.full_layers import explain_full_layers
from pyswarm.manager.features.usage.port import MeanUsage
from pyswarm.manager.features.usage.samples import decode_sample
from pyswarm.manager.features.usage.servicer import UsageServicer
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import dispatcher_pb2
from pyswarm.proto.v1 import usage_pb2 as pb
from pyswarm.proto.v1.types_pb2 import LayerUsage

WEB = a_service("web", labels={STACK_LABEL: "shop"}, reserve_cpus=0.5, reserve_memory_bytes=GIB)
DB = a_service("db", labels={STACK_LABEL: "bank"})
MACHINE = pb.MachineUsage(cpu_cores=3, memory_bytes=2 * GIB, disk=pb.DiskSpace(used_bytes=1, total_bytes=4))


def sample(**rows: TaskRow) -> bytes:
    return pack_sample(MACHINE, mean_cpu_cores=2.5, rows=rows)


class Cluster:
    """n1 runs web1 and db1, and n2 runs web2. n3 has an agent that takes no samples."""

    def __init__(self, leader: Leader, usage: LeaderUsage, sessions: dict[str, AgentSession]) -> None:
        self.leader, self.collector, self.sessions = leader, usage.collector, sessions
        self.samples: dict[str, bytes] = {}
        self.servicer = UsageServicer(store=leader.store, consensus=leader.consensus, clock=LoopClock(), usage=usage)

    async def run(self, seconds: int = 5) -> None:
        """Every node sends a heartbeat every 5 s, with its entry of `samples`."""
        for _ in range(seconds // 5):
            for node_id, session in self.sessions.items():
                heartbeat = dispatcher_pb2.HeartbeatRequest(usage=self.samples.get(node_id, b""))
                session.send(dispatcher_pb2.SessionRequest(heartbeat=heartbeat))
            await time_passes(5)

    async def usage(self, **request: Any) -> pb.GetUsageResponse:
        everything = {"with_services": True, "with_nodes": True, "with_tasks": True}
        return await self.servicer.GetUsage(pb.GetUsageRequest(**everything | request), None)

    async def history(self, **request: Any) -> pb.GetUsageHistoryResponse:
        return await self.servicer.GetUsageHistory(pb.GetUsageHistoryRequest(**request), None)


@asynccontextmanager
async def running_cluster() -> AsyncIterator[Cluster]:
    nodes = [
        replace(n, description=replace(n.description, features=(USAGE_SAMPLES,))) for n in map(a_node, ("n1", "n2"))
    ]
    nodes.append(a_node("n3"))
    objects = [
        replace(a_cluster(spec=ClusterSpec(heartbeat_period_seconds=5)), format=FORMAT),
        *(*nodes, WEB, DB, a_revision(WEB), a_revision(DB)),
        a_task("web1", service=WEB, node="n1"),
        a_task("web2", service=WEB, slot=2, node="n2"),
        a_task("ended", service=WEB, node="n1", state=TaskState.FAILED),
        a_task("db1", service=DB, node="n1"),
    ]
    async with leader_of(objects) as leader, asyncio.TaskGroup() as group:
        await leader.lead()
        usage = LeaderUsage()
        collecting = group.create_task(usage.begin_term(leader.edge, LoopClock()).run())
        yield Cluster(leader, usage, {node.id: await leader.open(node.id, lambda _: None) for node in nodes})
        collecting.cancel()


@on_a_virtual_clock
async def test_samples_are_summed_by_service_without_a_write():
    async with running_cluster() as cluster:
        await cluster.run()
        version = cluster.leader.store.view.version
        web1 = TaskRow(1.5, 100, 1, 10, 20, has_pressure=1, cpu_pressure=0.5, cpu_limit_cores=2, memory_limit_bytes=400)
        web2 = TaskRow(0.25, 50, 1, 1, 2, has_pressure=1, cpu_pressure=0.25, cpu_limit_cores=2, mean_cpu_cores=4)
        cluster.samples = {"n1": sample(web1=web1, db1=TaskRow(0.5, 900)), "n2": sample(web2=web2)}
        await cluster.run(60)
        response = await cluster.usage()
        db, web = response.services
        assert web.usage == pb.ResourceUsage(
            cpu_cores=1.75,
            memory_bytes=150,
            network=pb.NetworkRates(received_bytes_per_second=11, sent_bytes_per_second=22),
            pressure=pb.PressureRatios(cpu=0.375),
            cpu_limit_cores=4,
        )
        assert db.usage == pb.ResourceUsage(cpu_cores=0.5, memory_bytes=900)
        n1 = response.nodes[0]
        assert (n1.usage, n1.running_tasks, n1.cpu_reserved_cores, n1.memory_reserved_bytes) == (MACHINE, 2, 0.5, GIB)
        assert [task.name for task in response.tasks] == ["db.1", "web.1", "web.2"]
        top = await cluster.usage(order=pb.USAGE_ORDER_CPU, limit=2)
        assert ([task.name for task in top.tasks], top.total_tasks) == (["web.1", "db.1"], 3)
        assert [task.name for task in (await cluster.usage(nodes=["n1"], stack="shop")).tasks] == ["web.1"]
        assert (await cluster.collector.mean_usage("web"))["web2"] == MeanUsage(4, 0, 0.0, 0.25)
        assert cluster.leader.store.view.version == version
        with pytest.raises(InvalidArgument, match="cannot be sorted by disk"):
            await cluster.usage(order=pb.USAGE_ORDER_DISK)


@on_a_virtual_clock
async def test_a_sample_counts_only_for_the_running_tasks_of_its_node():
    async with running_cluster() as cluster:
        cluster.samples = {"n1": sample(web1=TaskRow(1), web2=TaskRow(50), ended=TaskRow(50), unknown=TaskRow(50))}
        await cluster.run()
        (web,) = (await cluster.usage(services=["web"])).services
        assert (web.usage.cpu_cores, web.sampled_tasks, web.running_tasks) == (1, 1, 2)
        assert (await cluster.collector.mean_usage("web")).keys() == {"web1"}


@on_a_virtual_clock
async def test_a_missing_sample_has_a_reason_and_is_never_zero():
    async with running_cluster() as cluster:
        assert {node.missing_reason for node in (await cluster.usage()).nodes} == {pb.MISSING_REASON_PENDING}
        cluster.samples = {"n1": sample(web1=TaskRow(), db1=TaskRow()), "n2": sample(web2=TaskRow(1))}
        await cluster.run(35)
        del cluster.samples["n1"]
        await cluster.run(30)
        response = await cluster.usage(order=pb.USAGE_ORDER_MEMORY)
        assert [(task.name, task.HasField("usage")) for task in response.tasks] == [
            ("web.2", True),
            ("db.1", False),
            ("web.1", False),
        ]
        reasons = {node.hostname: node.missing_reason for node in response.nodes if not node.HasField("usage")}
        assert reasons == {"n1": pb.MISSING_REASON_STALE, "n3": pb.MISSING_REASON_STALE}
        assert [(each.hostname, each.tasks) for each in response.missing] == [("n1", 2)]
        (db,) = (await cluster.history(services=["db"])).services
        assert (db.cpu_cores[0], math.isnan(db.cpu_cores[1]), db.running_tasks) == (0, True, [1, 1])
        del cluster.sessions["n2"]
        await cluster.run(60)
        assert (await cluster.usage(nodes=["n2"])).nodes[0].missing_reason == pb.MISSING_REASON_NODE_DOWN


def _with(**fields: Any) -> bytes:
    return sample(web1=TaskRow(1)) + pb.NodeSample(**fields).SerializeToString()


@pytest.mark.long
@pytest.mark.parametrize(
    "packed",
    [
        pytest.param(b"\xff\xff", id="not protobuf"),
        pytest.param(_with(task_ids="web1 db1"), id="more ids than rows"),
        pytest.param(_with(task_rows=b"\x00\x00\xc0\x7f" * 15), id="NaN"),
        pytest.param(_with(task_rows=b"\x00\x00\x80\xbf" * 15), id="negative"),
        pytest.param(_with(machine=pb.MachineUsage(cpu_cores=math.inf)), id="infinite"),
        pytest.param(_with(task_ids="x" * SAMPLE_BYTES_MAX), id="oversized"),
    ],
)
@on_a_virtual_clock
async def test_a_bad_sample_costs_only_its_own_figures(packed: bytes):
    async with running_cluster() as cluster:
        cluster.samples = {"n1": packed, "n2": sample(web2=TaskRow(2))}
        await cluster.run(35)
        response = await cluster.usage(services=["web"])
        assert (response.services[0].usage.cpu_cores, response.nodes[0].missing_reason) == (2, pb.MISSING_REASON_STALE)


def test_a_corrupted_sample_is_rejected_or_has_only_sane_figures():
    rng, valid = random.Random(1), sample(web1=TaskRow(1, 2), db1=TaskRow(3, 4))
    outcomes = set()
    for _ in range(3000):
        corrupted = bytearray(valid)
        corrupted[rng.randrange(len(valid))] = rng.randrange(256)
        decoded = decode_sample(bytes(corrupted))
        outcomes.add(decoded is None)
        assert decoded is None or all(0 <= figure < 2**45 for figure in memoryview(decoded.rows).cast("f"))
    assert outcomes == {True, False}


def test_the_largest_sample_of_an_agent_is_accepted():
    packed = sample(**{f"{n:025}": TaskRow(math.inf, -1, math.nan) for n in range(SAMPLE_TASKS_MAX + 1)})
    assert len(packed) <= SAMPLE_BYTES_MAX
    assert len(decode_sample(packed).offsets) == SAMPLE_TASKS_MAX


@pytest.mark.long
@on_a_virtual_clock
async def test_the_history_keeps_the_last_hour(monkeypatch):
    monkeypatch.setattr(node_watch, "STALL_CHECK_SECONDS", 5.0)  # an hour of these checks takes seconds
    async with running_cluster() as cluster:
        for step in range(125):
            cluster.samples = {"n1": sample(db1=TaskRow(mean_cpu_cores=step))}
            await cluster.run(30)
        await time_passes()
        history = await cluster.history(services=["db"], nodes=["n1"])
        assert history.services[0].cpu_cores == list(range(5, 125))
        assert history.times[-1] - history.times[0] == pytest.approx(119 * 30)
        assert history.nodes[0].cpu_cores == [2.5] * 120
        assert (await cluster.history(services=["db"], max_points=2)).services[0].cpu_cores == [123, 124]


@on_a_virtual_clock
async def test_the_history_has_a_gap_while_many_tasks_lack_a_sample():
    async with running_cluster() as cluster:
        for node_id, task_id in (("n1", "web1"), ("n2", "web2")):
            cluster.samples[node_id] = sample(**{task_id: TaskRow(mean_memory_bytes=100)})
            await cluster.run(30)
        await time_passes()
        (web,) = (await cluster.history(services=["web"])).services
        assert (math.isnan(web.memory_bytes[0]), web.memory_bytes[1], web.running_tasks) == (True, 200, [2, 2])


@on_a_virtual_clock
async def test_oom_kills_are_counted_once_and_outlive_their_task():
    async with running_cluster() as cluster:
        totals = []
        for rows in ({"db1": TaskRow(oom_kills=5)}, *[{"db1": TaskRow(oom_kills=7)}] * 2, {}):
            cluster.samples = {"n1": sample(**rows)}
            await cluster.run()
            totals.append((await cluster.usage(services=["db"])).services[0].oom_kills_total)
        assert totals == [0, 2, 2, 2]


@on_a_virtual_clock
async def test_a_scoped_user_sees_only_their_stacks(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(servicer, "caller_rights", lambda: Rights(UserRole.VIEWER, Scope(("shop",))))
    async with running_cluster() as cluster:
        await cluster.run(35)
        response = await cluster.usage()
        assert (response.total_services, response.total_tasks, response.total_missing_tasks) == (1, 2, 2)
        assert response.nodes[0].running_tasks == 1
        assert not (await cluster.usage(task_ids=["db1"])).tasks
        assert math.isnan((await cluster.history(nodes=["n1"])).nodes[0].running_tasks[0])
        with pytest.raises(NotFound):
            await cluster.history(services=["db"])


@on_a_virtual_clock
async def test_restarting_containers_are_hidden_from_a_scoped_user(monkeypatch: pytest.MonkeyPatch):
    containers = [pb.RestartingContainer(name="db", restart_count=44)]
    async with running_cluster() as cluster:
        cluster.samples["n1"] = pack_sample(MACHINE, mean_cpu_cores=0, rows={}, restarting_containers=containers)
        await cluster.run(15)
        assert list((await cluster.usage()).nodes[0].restarting_containers) == containers
        monkeypatch.setattr(servicer, "caller_rights", lambda: Rights(UserRole.VIEWER, Scope(("shop",))))
        assert not (await cluster.usage()).nodes[0].restarting_containers


@on_a_virtual_clock
async def test_summing_lets_other_work_run(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(time_slices, "SLICE_SECONDS", 0)
    async with running_cluster() as cluster, asyncio.TaskGroup() as group:
        summing, turns = group.create_task(cluster.collector.summary()), 0
        while not summing.done():
            await asyncio.sleep(0)
            turns += 1
        assert turns > 3


FULL = LayerUsage(used_bytes=GIB, limit_bytes=GIB, is_full=True)


def with_layers(**layers: LayerUsage) -> bytes:
    return pack_sample(MACHINE, mean_cpu_cores=0, rows=dict.fromkeys(layers, TaskRow()), layers=layers.items())


@on_a_virtual_clock
async def test_a_service_shows_its_fullest_layer_and_a_node_speaks_only_for_its_own_tasks():
    async with running_cluster() as cluster:
        half = LayerUsage(used_bytes=2 * GIB, limit_bytes=4 * GIB)
        cluster.samples = {"n1": with_layers(web1=half), "n2": with_layers(web2=FULL, db1=FULL)}
        await cluster.run(10)
        response = await cluster.usage()
        rows, columns = view.with_layer_column(view.service_rows(response), view.SERVICE_COLUMNS)
        assert [columns[-1].cell(row) for row in rows] == ["--", "1GiB / 1GiB (full)"]
        assert [row.get("LayerBytes") for row in view.task_rows(response)] == [None, 2 * GIB, GIB]
        unlimited = view.service_rows(await cluster.usage(services=["db"]))
        assert view.with_layer_column(unlimited, view.SERVICE_COLUMNS) == (unlimited, view.SERVICE_COLUMNS)


@pytest.mark.parametrize("subject", ["web", "web1"])
def test_why_names_a_running_task_whose_layer_is_full(subject: str):
    template = WEB.spec.task_template
    template = replace(template, container_spec=replace(template.container_spec, layer_limit_bytes=GIB))
    web = replace(WEB, spec=replace(WEB.spec, task_template=template))
    snapshot = Snapshot.of(web, a_revision(web), a_task("web1", service=web, node="n1"))
    plain = Explanation("", subject, "", "")
    explained = explain_full_layers(snapshot, plain, lambda _: decode_sample(with_layers(web1=FULL)))
    assert explained.facts == ("web.1 gets ENOSPC: its writable layer holds 1GiB / 1GiB (full)",)
    assert "--storage-opt size=SIZE web" in explained.remedies[0]
    assert explain_full_layers(snapshot, plain, lambda _: None) == plain
