"""Trust followers and a leader's real dispatcher in a root rotation: steps, reports, stale hints, crashes and pace."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
from lib.pki.two_roots import TwoRoots
from lib.scale.sessions import Leader, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.common.pki.trust import bundle_digest, issuer_digest
from pyswarm.common.pki.trust_follower import TrustFollower
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.common.rpc.tls import Certificates
from pyswarm.manager.core.dispatcher.trust_reports import (
    RENEWALS_PER_SECOND,
    RenewalSlots,
    TrustReport,
    expected_trust_report,
    is_report_due,
    stored_report,
)
from pyswarm.proto.errors import ResourceExhausted, Unavailable
from pyswarm.proto.model.objects import Node, RootCA
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import dispatcher_pb2 as pb

ROOTS = TwoRoots()
PHASES = (ROOTS.trust, ROOTS.reissue, ROOTS.retire)
CLUSTER = replace(a_cluster(spec=ClusterSpec(heartbeat_period_seconds=600)), root_ca=ROOTS.before)
SETTLE_SECONDS = 20.0


class Agent:
    """A real follower with a real session; `disk` stands for its certificate directory."""

    def __init__(self, leader: Leader, node_id: str = "n1") -> None:
        self.leader, self.node_id = leader, node_id
        self.disk = self.connected_with = ROOTS.issued_in(ROOTS.before, node_id)
        self.steps: list[str] = []
        self.renewed_at = 0.0
        self.is_disk_full = False
        self.stop_after_steps = -1
        self.start()

    def start(self) -> None:
        self.connected_with = self.disk
        self.follower = TrustFollower(self, sync=self._sync, reconnect=self._reconnect, entropy=SeededEntropy(1))
        self._tasks = [self.leader.start(self.follower.run()), self.leader.start(self._session())]

    def kill(self) -> None:
        for task in self._tasks:
            task.cancel()

    @property
    def node(self) -> Node:
        node = self.leader.store.view.node(self.node_id)
        assert node is not None
        return node

    @property
    def report(self) -> TrustReport:
        return stored_report(self.node, Role.WORKER)

    def certificates(self) -> Certificates:
        return self.disk

    async def install_bundle(self, bundle: bytes) -> None:
        if self.is_disk_full:
            raise ResourceExhausted("no space left")
        self.disk = self.disk._replace(root=bundle)
        await self._took("install")

    async def renew(self) -> None:
        cluster = self.leader.store.view.cluster
        assert cluster is not None
        self.disk = ROOTS.issued_in(cluster.root_ca, self.node_id)._replace(root=self.disk.root)
        self.renewed_at = asyncio.get_running_loop().time()
        await self._took("renew")

    async def _reconnect(self) -> None:
        self.connected_with = self.disk
        await self._took("reconnect")

    async def _sync(self, request: pb.SyncTrustRequest) -> pb.SyncTrustResponse:
        in_use = self.connected_with
        assert request.bundle_digest == bundle_digest(self.disk.root)
        assert request.issuer_digest == issuer_digest(in_use.certificate, in_use.root), "reported before it is in use"
        set_caller(Caller(self.node_id, Role.WORKER))
        response = await self.leader.servicer.SyncTrust(request, None)
        await self._took("sync")
        return response

    async def _took(self, step: str) -> None:
        self.steps.append(step)
        if len(self.steps) == self.stop_after_steps:
            self.kill()
            self.start()
        await asyncio.sleep(0)

    async def _session(self) -> None:
        async def requests() -> AsyncIterator[pb.SessionRequest]:
            yield pb.SessionRequest(open=pb.OpenSessionRequest())
            await asyncio.Event().wait()

        set_caller(Caller(self.node_id, Role.WORKER))
        async for response in self.leader.servicer.Session(requests(), None):
            if response.session.session_id:
                message = response.session
                self.follower.notice(message.root_ca_pem, is_report_due=bool(message.trust_due_version))


@asynccontextmanager
async def one_agent() -> AsyncIterator[Agent]:
    async with leader_of([CLUSTER, a_node("n1")]) as leader:
        await leader.lead()
        agent = Agent(leader)
        await time_passes()
        yield agent


async def enter(leader: Leader, root_ca: RootCA, seconds: float = SETTLE_SECONDS) -> None:
    await leader.write(replace(CLUSTER, root_ca=root_ca))
    await time_passes(seconds)


@on_a_virtual_clock
async def test_each_phase_takes_one_step_and_is_reported_once_it_is_in_use():
    async with one_agent() as agent:
        assert agent.steps == []
        taken = []
        for phase in (*PHASES, ROOTS.after):
            agent.steps.clear()
            await enter(agent.leader, phase)
            assert agent.report == expected_trust_report(phase)
            assert agent.disk.root.decode() == phase.bundle_pem
            taken.append(" ".join(agent.steps))
        assert taken == ["sync install sync", "sync renew reconnect sync", "sync install reconnect sync", ""]


@pytest.mark.long
@pytest.mark.parametrize("step", range(1, 12))
@on_a_virtual_clock
async def test_an_agent_that_is_killed_after_any_step_completes_the_rotation(step: int):
    async with one_agent() as agent:
        agent.stop_after_steps = step
        for phase in PHASES:
            await enter(agent.leader, phase)
            assert agent.report == expected_trust_report(phase)
        assert len(agent.steps) >= step
        assert agent.steps.count("renew") == 1


@on_a_virtual_clock
async def test_stale_hints_change_nothing_in_any_phase():
    async with one_agent() as agent:
        for phase in (*PHASES, ROOTS.after):
            await enter(agent.leader, phase)
            held = agent.disk
            for stale in (ROOTS.before, *PHASES):
                agent.follower.notice(stale.bundle_pem, is_report_due=True)
                await time_passes(1.0)
            assert agent.disk == held


@on_a_virtual_clock
async def test_a_leader_without_a_quorum_does_not_say_what_to_install(monkeypatch: pytest.MonkeyPatch):
    async def no_quorum() -> int:
        raise Unavailable("no quorum")

    async with one_agent() as agent:
        # Its successor has started a rotation, and this node has followed.
        held = agent.disk = agent.disk._replace(root=ROOTS.trust.bundle_pem.encode())
        monkeypatch.setattr(agent.leader.consensus, "read_barrier", no_quorum)
        agent.follower.notice(ROOTS.before.bundle_pem, is_report_due=True)
        await time_passes(SETTLE_SECONDS)
        assert agent.disk == held


@on_a_virtual_clock
async def test_nothing_is_reported_while_the_bundle_cannot_be_written():
    async with one_agent() as agent:
        agent.is_disk_full = True
        await enter(agent.leader, ROOTS.trust)
        assert agent.node.trust is None
        agent.is_disk_full = False
        await time_passes(SETTLE_SECONDS)
        assert agent.report == expected_trust_report(ROOTS.trust)


@on_a_virtual_clock
async def test_a_restarted_rotation_does_not_count_on_a_root_that_was_dropped_after_an_abort():
    async with one_agent() as agent:
        await enter(agent.leader, ROOTS.trust)
        agent.start, start = lambda: None, agent.start  # type: ignore[method-assign]
        agent.stop_after_steps = len(agent.steps) + 2
        await enter(agent.leader, ROOTS.before)
        assert (agent.steps[-1], agent.disk.root.decode()) == ("install", ROOTS.before.bundle_pem)
        await enter(agent.leader, ROOTS.trust)
        assert is_report_due(agent.leader.store.view, "n1", Role.WORKER)
        start()
        await time_passes(SETTLE_SECONDS)
        assert agent.report == expected_trust_report(ROOTS.trust)


@on_a_virtual_clock
async def test_a_node_that_was_skipped_keeps_its_roots_and_says_that_it_must_rejoin(caplog: pytest.LogCaptureFixture):
    async with one_agent() as agent:
        held = agent.disk
        await enter(agent.leader, ROOTS.retire)
        assert agent.disk == held
        assert any("must join the cluster again" in str(vars(record)) for record in caplog.records)


@on_a_virtual_clock
async def test_nothing_is_stored_without_a_rotation():
    async with one_agent() as agent:
        version = agent.leader.store.view.version
        agent.follower.notice("", is_report_due=True)
        await time_passes(1.0)
        assert (agent.steps, agent.leader.store.view.version) == (["sync"], version)


@on_a_virtual_clock
async def test_a_workers_certificate_cannot_report_for_the_nodes_manager():
    async with one_agent() as agent:
        await enter(agent.leader, ROOTS.trust)
        assert is_report_due(agent.leader.store.view, "n1", Role.MANAGER)


@pytest.mark.long
@on_a_virtual_clock
async def test_agents_that_ask_all_at_once_renew_in_turns():
    node_ids = [f"n{number}" for number in range(30)]
    async with leader_of([replace(CLUSTER, root_ca=ROOTS.reissue), *map(a_node, node_ids)]) as leader:
        await leader.lead()
        agents = [Agent(leader, node_id) for node_id in node_ids]
        await time_passes(SETTLE_SECONDS)
        assert {agent.report for agent in agents} == {expected_trust_report(ROOTS.reissue)}
        gaps = [later - earlier for earlier, later in pairwise(sorted(agent.renewed_at for agent in agents))]
        assert min(gaps) == pytest.approx(1 / RENEWALS_PER_SECOND, rel=0.1)


def test_a_node_that_keeps_asking_does_not_delay_the_others():
    turns = RenewalSlots()
    assert {turns.wait_seconds("eager", now=1.0, at_least_seconds=2.0) for _ in range(100)} == {2.0}
    assert turns.wait_seconds("other", now=1.0) == pytest.approx(2.0 + 1 / RENEWALS_PER_SECOND)
