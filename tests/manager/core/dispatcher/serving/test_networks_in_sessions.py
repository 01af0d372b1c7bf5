"""Network updates in agent sessions, when tasks are stopped, and what is stored of nodes' data paths.

On a virtual clock, within the grace period of nodes that send no heartbeat.
"""

import asyncio
from collections.abc import Collection
from contextlib import AbstractAsyncContextManager

import pytest
from lib.network.expected_views import ALL_KINDS, a_data_path, a_peer_node, a_service_on, an_overlay, expected_views
from lib.scale.sessions import AgentSession, Leader, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node, a_revision, a_task
from msgspec.structs import replace

from pyswarm.common.heartbeat_timing import RELEASE_SECONDS
from pyswarm.common.rpc.identity import set_caller
from pyswarm.manager.core.dispatcher.networks import update_throttle
from pyswarm.manager.core.dispatcher.serving import assigner, hub, messages, network_watch
from pyswarm.manager.core.dispatcher.serving.descriptions import description_in
from pyswarm.manager.core.dispatcher.serving.node_watch import SessionOver
from pyswarm.manager.store.changes import Delete
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Node, NodeDescription, Secret, Task
from pyswarm.proto.model.spec import ContainerSpec, SecretReference, SecretSpec
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1 import ca_pb2, types_pb2
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.worker.agent.dispatcher.assignments import read_assignments
from pyswarm.worker.network.model.views import Views, apply_updates

KEY = Secret("key", spec=SecretSpec("key", data=b"K"))
WEB = a_service_on("web", "net", container=ContainerSpec(secrets=(SecretReference("key", "key"),)))
PLAIN, FRONT = a_service_on("plain"), a_service_on("front", published=8080)
T1, T2 = (replace(a_task(f"t{n}", service=WEB, node=f"n{n}", slot=n), addresses=(f"10.0.0.{n}",)) for n in (1, 2))
UPGRADED = a_cluster()


def a_leader(*objects: Object) -> AbstractAsyncContextManager[Leader]:
    services = [WEB, PLAIN]
    nodes = [a_peer_node(number) for number in (1, 2, 3)]
    return leader_of([UPGRADED, an_overlay(), KEY, *nodes, *services, *map(a_revision, services), T1, T2, *objects])


class Agent:
    """Applies the updates that it is sent, and sends a receipt on request."""

    line: AgentSession

    def __init__(self) -> None:
        self.views = Views()
        self.desired: dict[str, int] = {}
        self.parts: list[pb.AssignmentsMessage] = []
        self.messages: list[pb.AssignmentsMessage] = []
        self._begun = pb.AssignmentsMessage()

    def hear(self, part: pb.AssignmentsMessage) -> None:
        self.parts.append(part)
        self._begun.MergeFrom(part)
        if not part.is_continued:
            message, self._begun = self._begun, pb.AssignmentsMessage()
            self.messages.append(message)
            self.views = apply_updates(self.views, [read_assignments(message).networks])[0]
            self.desired |= {a.task.task.id: a.task.task.desired_state for a in message.assigned if a.HasField("task")}

    def must_stop(self, task_id: str) -> bool:
        return self.desired[task_id] > TaskState.COMPLETE

    async def send_receipt(self) -> None:
        self.line.send_receipt([m for m in self.messages if m.wants_receipt][-1].results_in)
        await time_passes()


async def connected(
    leader: Leader, node_id: str, *, description: NodeDescription | None = None, kinds: Collection[str] = ALL_KINDS
) -> Agent:
    if leader.edge is None:
        await leader.lead()
    agent = Agent()
    agent.line = await leader.open(node_id, agent.hear, description=description, kinds=kinds)
    await time_passes()
    return agent


async def change(leader: Leader, *objects: Object) -> None:
    await leader.write(*objects)
    await time_passes()


def stopped(task: Task) -> Task:
    return replace(task, desired_state=TaskState.SHUTDOWN)


def stored(leader: Leader, node_id: str) -> Node:
    node = leader.store.view.node(node_id)
    assert node is not None
    return node


# -- what is sent


@on_a_virtual_clock
async def test_a_network_comes_before_the_task_that_needs_it_and_goes_after_it():
    async with a_leader() as leader:
        agent = await connected(leader, "n3")
        assert [each.WhichOneof("what") for each in agent.messages[0].assigned] == ["place"]
        task = replace(a_task("t3", service=WEB, node="n3", state=TaskState.ASSIGNED), addresses=("10.0.0.3",))
        await change(leader, task)
        assert [each.WhichOneof("what") for each in agent.messages[1].assigned] == ["network", "payload", "task"]
        assert agent.views == expected_views(leader.store.view, "n3")
        await change(leader, replace(task, status=replace(task.status, state=TaskState.ORPHANED)))
        assert [gone.kind for gone in agent.messages[2].withdrawn] == ["task", "payload", "network"]
        assert not any(message.wants_receipt for message in agent.messages)


@pytest.mark.long
@on_a_virtual_clock
async def test_a_large_view_comes_in_parts_of_one_message():
    many = [replace(T2, id=f"m{n}", addresses=(f"10.0.{1 + n // 250}.{n % 250}",)) for n in range(6_000)]
    async with a_leader(*many) as leader:
        agent = await connected(leader, "n1")
        assert len(agent.parts) > len(agent.messages) == 1
        assert max(part.ByteSize() for part in agent.parts) < 2 * messages.NETWORK_BYTES_PER_PART
        assert len(agent.views.networks["net"].endpoints) == 6_002
        assert len((await connected(leader, "n1")).parts) == 1, "what is already encoded needs fewer parts"


@on_a_virtual_clock
async def test_a_network_update_does_not_recompute_a_nodes_own_tasks(monkeypatch: pytest.MonkeyPatch):
    async with a_leader() as leader:
        agent = await connected(leader, "n1")
        monkeypatch.delattr(assigner, "assignments_of")
        await change(leader, replace(T2, status=replace(T2.status, state=TaskState.FAILED)))
        assert set(agent.views.networks["net"].endpoints) == {"10.0.0.1"}


@on_a_virtual_clock
async def test_a_nodes_new_address_reaches_its_peers_with_its_next_session():
    before = replace(a_peer_node(2).description, instance_id="same boot")
    async with a_leader() as leader:
        await leader.write(replace(a_peer_node(2), description=before))
        agent = await connected(leader, "n1")
        moved = replace(before, data_path=replace(a_data_path(), address="172.16.0.9"))
        await connected(leader, "n2", description=moved)
        (assignment,) = agent.messages[-1].assigned
        assert ([peer.address for peer in assignment.network.peers], list(assignment.network.endpoints)) == (
            ["172.16.0.9"],
            [],
        )
        assert agent.views.peers[2].address == "172.16.0.9"


@on_a_virtual_clock
async def test_a_node_that_counts_as_down_is_never_sent_the_removal_of_its_own_endpoints():
    async with a_leader() as leader:
        agent, other = await connected(leader, "n1"), await connected(leader, "n2")
        await change(leader, a_peer_node(1, state=NodeState.DOWN))
        assert "10.0.0.1" not in other.views.networks["net"].endpoints
        assert len(agent.messages) == 1
        assert "10.0.0.1" in (await connected(leader, "n1")).views.networks["net"].endpoints


@on_a_virtual_clock
async def test_a_dispatcher_that_has_lost_track_of_the_store_sends_full_views():
    async with a_leader() as leader:
        agent = await connected(leader, "n1")
        await leader.write(replace(T2, status=replace(T2.status, state=TaskState.FAILED)))
        leader.store.restore(leader.store.view.version, leader.store.snapshot())
        await time_passes()
        assert agent.views == expected_views(leader.store.view, "n1")


# -- when a task is stopped


@on_a_virtual_clock
async def test_a_task_is_stopped_once_all_nodes_have_confirmed_that_they_send_it_nothing():
    async with a_leader() as leader:
        own, other, apart = [await connected(leader, node_id) for node_id in ("n1", "n2", "n3")]
        await change(leader, stopped(T1), a_task("p", service=PLAIN, node="n1", state=TaskState.ASSIGNED))
        assert not other.views.networks["net"].endpoints["10.0.0.1"].is_serving
        assert "p" in own.desired, "other assignments are sent meanwhile"
        await other.send_receipt()
        assert not own.must_stop("t1")
        assert not any(message.withdrawn for message in own.messages), "it keeps its secret"
        await own.send_receipt()
        assert own.must_stop("t1")
        assert not own.messages[-1].wants_receipt
        assert len(apart.messages) == 1


@on_a_virtual_clock
async def test_a_task_with_a_published_port_waits_for_the_entries():
    task = a_task("f", service=FRONT, node="n1")
    async with a_leader(FRONT, a_revision(FRONT), task) as leader:
        agents = [await connected(leader, node_id) for node_id in ("n1", "n2", "n3")]
        await change(leader, stopped(task))
        for agent in agents:
            assert not agent.views.mesh.shares
            assert not agents[0].must_stop("f")
            await agent.send_receipt()
        assert agents[0].must_stop("f")


@on_a_virtual_clock
async def test_a_node_that_sends_no_receipt_delays_a_stop_by_two_seconds(monkeypatch: pytest.MonkeyPatch):
    async with a_leader() as leader:
        await connected(leader, "n2")
        await connected(leader, "n1")
        await leader.write(stopped(T1))
        await time_passes(1.0)
        monkeypatch.setattr(hub, "ASSIGNMENTS_PER_SECOND_MAX", 0.1)  # as in a large cluster: a long rest follows
        own = Agent()
        own.line = await leader.open("n1", own.hear)
        await time_passes(RELEASE_SECONDS - 1.01)
        assert not own.must_stop("t1"), "not in a new session either"
        await time_passes(0.02)
        assert own.must_stop("t1")


@on_a_virtual_clock
async def test_in_a_large_cluster_a_few_nodes_are_notified_at_once_of_a_stopping_task(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(hub, "ASSIGNMENTS_PER_SECOND_MAX", 0.1)
    async with a_leader() as leader:
        other = await connected(leader, "n2")
        await change(leader, stopped(T1))
        assert other.messages[-1].wants_receipt


@on_a_virtual_clock
async def test_a_flood_of_network_updates_is_throttled_but_no_task_and_no_stop_is(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(update_throttle, "UPDATES_PER_SECOND_MAX", 0.5)
    monkeypatch.setattr(update_throttle, "UPDATE_BURST", 1)
    monkeypatch.setattr(network_watch, "URGENT_NODES_MAX", 0)
    more = [replace(a_task(f"m{n}", service=WEB, node="n3", slot=9 + n), addresses=(f"10.0.1.{n}",)) for n in range(5)]
    async with a_leader() as leader:
        agent = await connected(leader, "n2")

        def is_up_to_date() -> bool:
            return agent.views == expected_views(leader.store.view, "n2")

        await change(leader, more[0])
        assert is_up_to_date(), "the first update after a quiet period is not throttled"
        for task in more[1:3]:
            await change(leader, task)
        assert not is_up_to_date()
        await time_passes(2)
        assert (is_up_to_date(), len(agent.messages)) == (True, 3)
        for task, pressing in zip(more[3:], (a_task("own", service=PLAIN, node="n2"), stopped(T1)), strict=True):
            await change(leader, task)
            assert not is_up_to_date()
            await change(leader, pressing)
            assert is_up_to_date()


@on_a_virtual_clock
async def test_a_throttled_node_that_is_sent_tasks_all_the_time_gets_no_messages_in_between(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(update_throttle, "UPDATES_PER_SECOND_MAX", 1)
    monkeypatch.setattr(update_throttle, "UPDATE_BURST", 0)
    async with a_leader() as leader:
        agent = await connected(leader, "n2")
        for n in range(8):
            await change(leader, a_task(f"own{n}", service=PLAIN, node="n2"))
            await change(leader, replace(T1, id=f"m{n}", addresses=(f"10.0.1.{n}",)))
            await time_passes(0.3)
        assert len(agent.messages) == 1 + 8
        await time_passes(1.0)
        assert agent.views == expected_views(leader.store.view, "n2")


@on_a_virtual_clock
async def test_tasks_of_a_removed_service_wait_for_their_stop_too():
    async with a_leader() as leader:
        agents = [await connected(leader, node_id) for node_id in ("n1", "n2")]
        await leader.writer.write([Delete("service", WEB.id)])
        await change(leader, replace(T1, desired_state=TaskState.REMOVE))
        for agent in agents:
            assert not agents[0].must_stop("t1")
            await agent.send_receipt()
        assert agents[0].must_stop("t1")


@on_a_virtual_clock
async def test_a_task_without_networks_and_ports_is_stopped_at_once():
    task = a_task("p", service=PLAIN, node="n1")
    async with a_leader(task) as leader:
        own = await connected(leader, "n1")
        await change(leader, stopped(task))
        assert own.must_stop("p")
        assert not own.messages[-1].wants_receipt


@on_a_virtual_clock
async def test_no_task_waits_for_a_node_whose_session_has_ended():
    async with a_leader() as leader:
        own, other = await connected(leader, "n1"), await connected(leader, "n2")
        await change(leader, stopped(T1))
        other.line.life.cancel()
        await own.send_receipt()
        assert own.must_stop("t1")


@on_a_virtual_clock
@pytest.mark.parametrize("has_receipts", [True, False])
async def test_a_new_leader_holds_a_stop_for_the_rest_of_its_time(has_receipts: bool):
    async with a_leader() as leader:
        await leader.lead()
        await leader.write(stopped(T1))
        await time_passes(1.0)
        await leader.lead()
        own = await connected(leader, "n1")
        await own.send_receipt()
        other = await connected(leader, "n2")
        assert not own.must_stop("t1")
        await (other.send_receipt() if has_receipts else time_passes(RELEASE_SECONDS - 1.14))
        assert own.must_stop("t1")


@on_a_virtual_clock
@pytest.mark.parametrize("has_receipts", [True, False])
async def test_a_node_that_withdraws_is_answered_once_its_tasks_get_no_connections(has_receipts: bool):
    async with a_leader() as leader, asyncio.TaskGroup() as group:
        own, other = await connected(leader, "n1"), await connected(leader, "n2")
        set_caller(own.line.caller)
        with pytest.raises(SessionOver):
            await leader.servicer.Withdraw(pb.WithdrawRequest(session_id="another"), None)
        call = group.create_task(leader.servicer.Withdraw(pb.WithdrawRequest(session_id=own.line.session_id), None))
        await time_passes()
        assert [e.is_serving for _, e in sorted(other.views.networks["net"].endpoints.items())] == [False, True]
        await own.send_receipt()
        assert not call.done()
        await (other.send_receipt() if has_receipts else time_passes(RELEASE_SECONDS))
        assert call.done()


# -- what is written


def described(number: int) -> NodeDescription:
    return replace(a_node().description, data_path=a_data_path(number), allowance=Allowance(gpus=True))


def report_shut(agent: Agent, task_id: str, *, is_shut: bool = True) -> None:
    report = pb.TaskStatusReport(task_id=task_id, status=types_pb2.TaskStatus(state="RUNNING", is_shut=is_shut))
    agent.line.send(pb.SessionRequest(reports=pb.UpdateTaskStatusRequest(reports=[report])))


def report_problems(agent: Agent, *whats: str) -> None:
    problems = [types_pb2.NetworkTrouble(what=what) for what in whats]
    agent.line.send(pb.SessionRequest(troubles=pb.NetworkProblems(troubles=problems)))


@pytest.mark.long
@on_a_virtual_clock
async def test_hundreds_of_nodes_that_open_their_sessions_at_once_each_get_a_number_of_their_own():
    """More than the eight bits that tools for Docker's mesh have for it."""
    async with leader_of([UPGRADED, *(a_node(f"n{n}") for n in range(300))]) as leader:
        await leader.lead()
        await asyncio.gather(*(leader.open(f"n{n}", lambda _: None, description=described(n)) for n in range(299)))
        await leader.lead()
        kept = stored(leader, "n7").number
        assert (await connected(leader, "n7")).views.place.number == kept
        assert (await connected(leader, "n299", description=described(299))).views.place.number == 300
        assert sorted(node.number for node in leader.store.view.nodes()) == list(range(1, 301))


@on_a_virtual_clock
async def test_a_number_is_not_proposed_again_once_the_manager_has_stopped_leading(monkeypatch: pytest.MonkeyPatch):
    async with leader_of([UPGRADED, a_node("n1")]) as leader:
        await leader.lead()
        assert leader.edge is not None
        monkeypatch.setattr(leader.consensus, "propose", lambda *_, **__: asyncio.Event().wait())
        opening = asyncio.create_task(leader.edge.nodes.register("n1", described(1), ""))
        await time_passes()
        await leader.stop()
        with pytest.raises(Unavailable, match="leadership"):
            await opening


def test_a_data_path_is_validated_in_a_session_and_left_out_at_joining():
    reported = types_pb2.NodeDescription(data_path=types_pb2.DataPath(address="; drop", mtu=1500, has_overlay=True))
    assert description_in(ca_pb2.IssueNodeCertificateRequest(description=reported)).data_path is None
    path = description_in(pb.OpenSessionRequest(description=reported)).data_path
    assert path is not None
    assert (path.address, path.has_overlay) == ("", False)


@on_a_virtual_clock
async def test_network_problems_are_stored_when_they_change_and_cleared_with_the_session():
    async with leader_of([UPGRADED, a_peer_node(1)]) as leader:
        agent = await connected(leader, "n1")
        report_problems(agent, "n2 is not heard")
        await time_passes(0.5)
        written = stored(leader, "n1")
        assert written.status.network_troubles == (NetworkTrouble("n2 is not heard"),)
        report_problems(agent, "n2 is not heard")
        await time_passes(0.5)
        assert stored(leader, "n1") is written
        agent = await connected(leader, "n1")
        assert not stored(leader, "n1").status.network_troubles
        report_problems(agent, *map(str, range(1_000)))
        await time_passes(0.5)
        assert len(stored(leader, "n1").status.network_troubles) == 16
        await time_passes(10.0)
        assert (stored(leader, "n1").status.state, stored(leader, "n1").status.network_troubles) == (NodeState.DOWN, ())


@on_a_virtual_clock
async def test_a_silent_peer_is_a_network_problem_only_while_the_leader_has_been_hearing_from_it():
    patient = replace(UPGRADED, spec=replace(UPGRADED.spec, heartbeat_period_seconds=60))
    async with leader_of([patient, a_peer_node(1), a_peer_node(2)]) as leader:

        async def problems_after(seconds: float) -> tuple[NetworkTrouble, ...]:
            await time_passes(seconds)
            assert stored(leader, "n1").status.state is stored(leader, "n2").status.state is NodeState.READY
            return stored(leader, "n1").status.network_troubles

        agent = await connected(leader, "n1")
        problem = types_pb2.NetworkTrouble(what="n2 is not heard", silent_peers=[2])
        agent.line.send(pb.SessionRequest(troubles=pb.NetworkProblems(troubles=[problem])))
        assert not await problems_after(20)
        await connected(leader, "n2")
        assert not await problems_after(5)
        assert await problems_after(15) == (NetworkTrouble("n2 is not heard"),)
