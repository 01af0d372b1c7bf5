"""Draining and network updates where a network has too many nodes to notify at once. The limits are scaled down."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from lib.network.expected_views import a_peer_node, a_service_on, an_overlay, expected_views
from lib.scale.sessions import AgentSession, Leader, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_revision, a_task
from msgspec.structs import replace

from pyswarm.common.heartbeat_timing import RELEASE_SECONDS
from pyswarm.manager.core.dispatcher.networks import update_throttle, wide_services
from pyswarm.manager.core.dispatcher.serving import network_watch
from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Attachment, Service, Task
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.worker.agent.dispatcher.assignments import read_assignments
from pyswarm.worker.network.model.views import Views, apply_updates

pytestmark = pytest.mark.long

NODES = 30
PER_SECOND = 10
ROUND_SECONDS = NODES / PER_SECOND
"""Longer than RELEASE_SECONDS."""

WEB, PROXY = a_service_on("web", "net"), a_service_on("proxy", "net")
FRONT = a_service_on("front", "net", published=8080)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wide_services, "WIDE_SERVICE_NODES", NODES - 5)
    monkeypatch.setattr(network_watch, "URGENT_NODES_MAX", 5)
    monkeypatch.setattr(network_watch, "LEAVING_PER_SECOND", PER_SECOND)
    monkeypatch.setattr(network_watch, "DEFERRED_PER_SECOND", PER_SECOND)


def exhaust_throttle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(update_throttle, "UPDATES_PER_SECOND_MAX", 0.001)
    monkeypatch.setattr(update_throttle, "UPDATE_BURST", 0)


class Agent:
    """Applies its updates, and sends the requested receipts unless it `is_silent`."""

    session: AgentSession

    def __init__(self) -> None:
        self.views = Views()
        self.stopped: set[str] = set()
        self.messages = 0
        self.is_silent = False

    def receive(self, message: pb.AssignmentsMessage) -> None:
        self.messages += 1
        update = read_assignments(message)
        self.views = apply_updates(self.views, [update.networks])[0]
        self.stopped |= {each.task.id for each in update.tasks if not each.task.is_wanted}
        if message.wants_receipt and not self.is_silent:
            self.session.send_receipt(message.results_in)

    def sends_to(self, task: Task) -> bool:
        endpoint = self.views.networks["net"].endpoints.get(task.addresses[0])
        return endpoint is not None and endpoint.is_serving


def replica(service: Service, number: int) -> Task:
    task = a_task(f"{service.id}{number}", service=service, node=f"n{number}", slot=number)
    return replace(task, addresses=(f"10.0.{[WEB, PROXY, FRONT].index(service)}.{number}",))


def everywhere(service: Service) -> list[Object]:
    return [service, a_revision(service), *(replica(service, number + 1) for number in range(NODES))]


def stopped(task: Task) -> Task:
    return replace(task, desired_state=TaskState.SHUTDOWN)


@asynccontextmanager
async def cluster(*objects: Object) -> AsyncIterator[tuple[Leader, dict[str, Agent]]]:
    settings = replace(a_cluster(spec=ClusterSpec(heartbeat_period_seconds=1e6)), format=FORMAT)
    nodes = [a_peer_node(number + 1) for number in range(NODES)]
    async with leader_of([settings, an_overlay(), *nodes, *objects]) as leader:
        await leader.lead()
        agents = {node.id: Agent() for node in nodes}
        for node_id, agent in agents.items():
            agent.session = await leader.open(node_id, agent.receive)
        await time_passes(1.0)
        for agent in agents.values():
            agent.messages = 0
        yield leader, agents


@on_a_virtual_clock
@pytest.mark.parametrize(
    "client",
    [
        [PROXY, a_revision(PROXY), replica(PROXY, 9)],
        [Attachment("a", network_id="net", node_id="n9", container_id="c", address="10.0.9.9")],
    ],
    ids=["another service", "a standalone container"],
)
async def test_a_task_of_a_wide_service_waits_for_the_nodes_of_its_clients_only(client: list[Object]):
    async with cluster(*everywhere(WEB)) as (leader, agents):
        await leader.write(*client)
        await time_passes(1.0)
        agents["n9"].is_silent = True
        await leader.write(stopped(replica(WEB, 1)))
        await time_passes(RELEASE_SECONDS - 0.1)
        assert not agents["n1"].stopped
        await time_passes(ROUND_SECONDS)
        agents["n9"].is_silent = False
        task = replica(WEB, 2)
        await leader.write(stopped(task))
        await time_passes()
        assert (agents["n9"].sends_to(task), agents["n2"].stopped) == (False, {task.id})
        assert agents["n8"].sends_to(task), "it has only replicas"


@on_a_virtual_clock
async def test_replica_only_nodes_are_updated_at_a_fixed_rate_however_many_changes_there_are():
    async with cluster(*everywhere(WEB)) as (leader, agents):
        for number in range(100):
            await leader.write(replace(replica(WEB, 1), id=f"more{number}", addresses=(f"10.0.9.{number}",)))
            await time_passes(ROUND_SECONDS / 100)
        await time_passes(ROUND_SECONDS)
        assert all(agent.views == expected_views(leader.store.view, id) for id, agent in agents.items())
        assert max(agent.messages for id, agent in agents.items() if id != "n1") <= 3


@on_a_virtual_clock
async def test_replica_only_nodes_learn_of_another_services_task_at_once():
    async with cluster(*everywhere(WEB), PROXY, a_revision(PROXY), replica(PROXY, 9)) as (leader, agents):
        await leader.write(stopped(replica(WEB, 1)))
        await time_passes()
        task = replace(replica(PROXY, 8), node_id="n9")
        await leader.write(task)
        await time_passes()
        assert all(agent.sends_to(task) for agent in agents.values())


@on_a_virtual_clock
async def test_a_service_that_is_no_longer_wide_waits_for_all_its_nodes_again():
    async with cluster(*everywhere(WEB)) as (leader, agents):
        last = [replica(WEB, number) for number in range(NODES - 4, NODES + 1)]
        await leader.write(*(replace(task, status=replace(task.status, state=TaskState.FAILED)) for task in last))
        await time_passes()
        assert all(agent.views == expected_views(leader.store.view, id) for id, agent in agents.items())
        agents["n8"].is_silent = True
        await leader.write(stopped(replica(WEB, 1)))
        await time_passes(ROUND_SECONDS)
        assert not agents["n1"].stopped


@on_a_virtual_clock
@pytest.mark.parametrize(
    ("service", "others"), [(WEB, everywhere(PROXY)), (FRONT, [])], ids=["clients everywhere", "entries everywhere"]
)
async def test_a_task_with_many_callers_stops_after_the_last_has_been_told_at_a_fixed_rate(
    monkeypatch: pytest.MonkeyPatch, service: Service, others: list[Object]
):
    exhaust_throttle(monkeypatch)
    tasks = [replica(service, number) for number in (1, 2, 3)]
    async with cluster(*everywhere(service), *others) as (leader, agents):
        for task in tasks:
            await leader.write(stopped(task))
            await time_passes(0.01)
        await time_passes(ROUND_SECONDS - 0.5)
        assert not agents["n1"].stopped
        assert 0 < sum(agent.sends_to(tasks[0]) for agent in agents.values()) <= 5
        await time_passes(1.0)
        assert all(task.id in agents[task.node_id].stopped for task in tasks)
        assert not any(agent.sends_to(task) for agent in agents.values() for task in tasks)
        assert sum(agent.messages for agent in agents.values()) < NODES + 10


@on_a_virtual_clock
async def test_the_deadline_of_a_stop_grows_with_the_number_of_callers():
    async with cluster(*everywhere(FRONT)) as (leader, agents):
        agents["n9"].is_silent = True
        await leader.write(stopped(replica(FRONT, 1)))
        await time_passes(RELEASE_SECONDS + 2 * ROUND_SECONDS - 0.1)
        assert not agents["n1"].stopped
        await time_passes(0.2)
        assert agents["n1"].stopped
