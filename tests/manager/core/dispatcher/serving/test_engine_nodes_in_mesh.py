"""What the mesh's entry nodes are told about the tasks of a node that uses Docker Engine, on a virtual clock."""

from collections.abc import Collection
from contextlib import AbstractAsyncContextManager

import pytest
from lib.network.expected_views import ALL_KINDS, a_peer_node, a_service_on
from lib.scale.sessions import AgentSession, Leader, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node, a_revision, a_task
from msgspec import defstruct
from msgspec.structs import replace

from pyswarm.proto.codec.digests import digest_of
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.network_views import Share
from pyswarm.proto.model.objects import DOCKER_RUNTIME, NodeDescription, Task
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.agent.dispatcher.assignments import read_assignments
from pyswarm.worker.network.model.views import Views, apply_updates

FRONT = a_service_on("front", published=8080)
E1, E2 = (a_task(f"e{slot}", service=FRONT, node="engine", slot=slot) for slot in (1, 2))
ENGINE = replace(a_node("engine").description, runtime=DOCKER_RUNTIME, instance_id="one boot")
ADDRESS = "192.0.2.7"


def a_leader(*tasks: Task) -> AbstractAsyncContextManager[Leader]:
    cluster = a_cluster()
    return leader_of([cluster, a_peer_node(1), a_node("engine"), FRONT, a_revision(FRONT), *tasks])


class Agent:
    def __init__(self, node_id: str) -> None:
        self.session = AgentSession(node_id)
        self.views = Views()
        self.kinds: set[str] = set()
        self.stopping: set[str] = set()
        self.receipts_wanted: list[int] = []

    @property
    def shares(self) -> Collection[Share]:
        return list(self.views.mesh.shares.values())

    def hear(self, message: pb.AssignmentsMessage) -> None:
        update = read_assignments(message)
        self.views = apply_updates(self.views, [update.networks])[0]
        self.kinds |= {each.WhichOneof("what") for each in message.assigned}
        self.stopping |= {each.task.id for each in update.tasks if each.task.desired_state > TaskState.COMPLETE}
        self.receipts_wanted += [message.results_in] if message.wants_receipt else []


async def connected(leader: Leader, node_id: str, description: NodeDescription, *, source: str) -> Agent:
    """Every agent claims an address that is not its own."""
    if leader.edge is None:
        await leader.lead()
    agent = Agent(node_id)
    agent.session.caller = replace(agent.session.caller, peer=f"ipv4:{source}:40000")
    message = to_message(description, types_pb2.NodeDescription)
    opening = pb.OpenSessionRequest(description=message, kinds=ALL_KINDS, addr="198.51.100.1")
    agent.session.send(pb.SessionRequest(open=opening))
    leader.start(agent.session.live(leader.servicer, agent.hear))
    await agent.session.is_open.wait()
    await time_passes()
    return agent


async def both_connected(leader: Leader, source: str = ADDRESS) -> tuple[Agent, Agent]:
    entry = await connected(leader, "n1", a_peer_node(1).description, source="192.0.2.1")
    return entry, await connected(leader, "engine", ENGINE, source=source)


@on_a_virtual_clock
async def test_ready_tasks_are_shares_at_the_address_that_the_session_came_from():
    async with a_leader(E1, E2) as leader:
        entry, engine = await both_connected(leader)
        assert entry.shares == [Share("tcp", 8080, 2, 2, engine_address=ADDRESS)]
        assert set(entry.views.mesh.peers) == {1}
        await leader.write(replace(E2, status=replace(E2.status, is_shut=True)))
        await time_passes()
        assert entry.shares == [Share("tcp", 8080, 2, 1, engine_address=ADDRESS)]
        assert engine.kinds == {"place", "task"}
        assert not engine.views.place.is_entry


@pytest.mark.parametrize("source", ["127.0.0.1", "169.254.0.7", "224.0.0.1", "240.0.0.1", "0.0.0.1"])
@on_a_virtual_clock
async def test_an_address_that_is_no_other_machines_gets_no_share(source: str):
    async with a_leader(E1) as leader:
        entry, _ = await both_connected(leader, source)
        assert not entry.shares


@on_a_virtual_clock
async def test_shares_follow_a_node_that_moves_and_go_with_one_that_is_lost():
    async with a_leader(E1, E2) as leader:
        entry, _ = await both_connected(leader)
        node = leader.store.view.node("engine")
        assert node is not None
        ended = replace(E2, status=replace(E2.status, state=TaskState.FAILED))
        await leader.write(replace(node, status=replace(node.status, addr="192.0.2.8")), ended)
        await time_passes()
        assert entry.shares == [Share("tcp", 8080, 2, 1, engine_address="192.0.2.8")]
        await leader.write(replace(node, status=replace(node.status, state=NodeState.DOWN)))
        await time_passes()
        assert not entry.shares


@on_a_virtual_clock
async def test_a_stop_waits_for_the_entry_nodes_and_never_for_the_engine_node():
    native = a_task("t1", service=FRONT, node="n1", slot=3)
    async with a_leader(E1, native) as leader:
        entry, engine = await both_connected(leader)
        await leader.write(*(replace(task, desired_state=TaskState.SHUTDOWN) for task in (E1, native)))
        await time_passes()
        assert (entry.shares, entry.stopping, engine.stopping) == ([], set(), set())
        entry.session.send_receipt(entry.receipts_wanted[-1])
        await time_passes()
        assert (entry.stopping, engine.stopping, engine.receipts_wanted) == ({"t1"}, {"e1"}, [])


def test_a_native_nodes_share_has_the_digest_that_released_managers_compute():
    fields = [("protocol", str), ("port", int), ("node_number", int), ("tasks", int), ("has_ipv6", bool, False)]
    released = defstruct("Share", fields, omit_defaults=True)
    assert digest_of(Share("tcp", 8080, 2, 1)) == digest_of(released("tcp", 8080, 2, 1))
