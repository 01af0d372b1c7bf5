"""An agent's real session against a leader's real dispatcher: a resumed session exchanges only what differs, and
leaves both sides as the complete set and all statuses would.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from typing import Any, cast

import pytest
from lib.network.expected_views import a_peer_node, a_service_on, an_overlay, same_views
from lib.scale.direct_pool import DirectPool
from lib.scale.sessions import Leader, LoopClock, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_location, a_revision, a_task
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.values.logins import password_login
from pyswarm.manager.store.changes import Delete
from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.model.logins import StoredLogin
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Secret, Task, TaskStatus
from pyswarm.proto.model.spec import ClusterSpec, ContainerSpec, Mount, MountType, SecretReference, SecretSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.dispatcher.assignments import AssignmentUpdate
from pyswarm.worker.agent.dispatcher.contact import Contact
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.dispatcher.session import Sessions
from pyswarm.worker.network.model.views import Views, apply_updates

SETTLE_SECONDS = 4.0
NETWORKS = {"net": 0, "other": 1}
CLUSTER = replace(a_cluster(spec=ClusterSpec(heartbeat_period_seconds=600.0)), format=FORMAT)
"""The nodes without an agent do not time out during a test."""
NODES = [a_peer_node(number) for number in (1, 2, 3)]


def a_service_with_everything(id: str, *networks: str, version: int = 1, published: int = 0) -> list[Object]:
    """Return a secret, a service that uses it, a volume and a login, and its revision."""
    secret = Secret(id=f"key-{id}-{version}", spec=SecretSpec(f"key-{id}-{version}", {}, b"%d" % version))
    container = ContainerSpec(
        image=f"a.test/{id}:{version}",
        secrets=(SecretReference(secret.id, secret.id),),
        mounts=(Mount(type=MountType.VOLUME, source=f"data-{id}", target="/data"),),
    )
    service = a_service_on(id, *networks, spec_version=version, published=published, container=container)
    service = replace(service, logins=(StoredLogin("a.test", id, password_login("me", f"password-{version}")),))
    return [secret, service, a_revision(service)]


def a_placed_task(id: str, node_id: str, address: str) -> Task:
    return replace(a_task(id, service="web", node=node_id), addresses=(address,))


OWN, FAR = a_placed_task("own", "n1", "10.0.0.2"), replace(a_placed_task("far", "n2", "10.0.0.3"), slot=2)
OBJECTS = [
    CLUSTER,
    *NODES,
    *(an_overlay(id, number=number) for id, number in NETWORKS.items()),
    *a_service_with_everything("web", "net", published=8080),
    a_location("data-web", service="web", has_run=True),
    OWN,
    FAR,
]


class RecordingAgent:
    """Node n1: keeps what it is assigned, and has a status for each task that was live when it came."""

    def __init__(self, leader: Leader, rng: random.Random | None = None) -> None:
        self.items: dict[tuple[str, str], object] = {}
        self.views = Views()
        self.task_statuses: dict[str, TaskStatus] = {}
        self.updates: list[AssignmentUpdate] = []
        self.reported: list[str] = []
        self.problems: tuple[NetworkTrouble, ...] = ()
        self.reporter = Reporter()
        self.pool = DirectPool(leader, "n1", lambda: rng.uniform(0, 0.05) if rng else 0.01)
        self.pool.on_request = self._on_request
        self.sessions = Sessions(
            pool=cast(ManagerPool, self.pool),
            agent=cast(Agent, self),
            reporter=self.reporter,
            entropy=SeededEntropy(1),
            describe=lambda: NODES[0].description,
            addr="",
            on_message=self._on_message,
            contact=Contact(),
            problems=lambda: self.problems,
            clock=LoopClock(),
        )

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        running = asyncio.create_task(self.sessions.run())
        try:
            yield
            assert not running.done(), running.exception()
        finally:
            running.cancel()
            await asyncio.wait([running])

    async def reconnect(self) -> AssignmentUpdate:
        """Have a session until all is exchanged; return its first update."""
        self.updates, self.reported = [], []
        async with self.connected():
            await time_passes(SETTLE_SECONDS)
        return self.updates[0]

    def set_status(self, task_id: str, **fields: Any) -> None:
        status = self.task_statuses[task_id] = replace(self.task_statuses[task_id], **fields)
        self.reporter.report(task_id, status)

    def take(self, update: AssignmentUpdate) -> None:
        self.updates.append(update)
        if update.is_complete:
            self.items = {}
        self.views, _ = apply_updates(self.views, [update.networks])
        self.items |= {(kind, id): item for kind, items in update.needs.items() for id, item in items.items()}
        for accepted in update.tasks:
            task = replace(accepted.task, version=0, updated_at=0.0, status=TaskStatus())
            self.items["task", task.id] = (task, accepted.spec, accepted.ports, accepted.service_name)
            if not accepted.status.state.is_terminal:
                self.task_statuses.setdefault(task.id, accepted.status)
        for key in update.withdrawn:
            self.items.pop(key, None)
        self.task_statuses = {id: status for id, status in self.task_statuses.items() if ("task", id) in self.items}

    def statuses(self) -> dict[str, TaskStatus]:
        return dict(self.task_statuses)

    def remove_leftovers(self, assigned_ids: Collection[str]) -> None:
        assert set(assigned_ids) == {id for kind, id in self.items if kind == "task"}

    async def resumed(self) -> None: ...
    async def networks_applied(self) -> None: ...
    async def _on_message(self, message: pb.SessionMessage) -> None: ...

    def _on_request(self, request: pb.SessionRequest) -> None:
        self.reported += [report.task_id for report in request.reports.reports]


@asynccontextmanager
async def after_a_session() -> AsyncIterator[tuple[Leader, RecordingAgent]]:
    async with leader_of(OBJECTS) as leader:
        await leader.lead()
        agent = RecordingAgent(leader)
        assert (await agent.reconnect()).is_complete
        assert {kind for kind, _ in agent.items} == {"task", "payload", "volume", "logins", "image"}
        assert agent.views.networks
        assert agent.views.mesh.shares
        yield leader, agent


def contents(update: AssignmentUpdate) -> set[str]:
    """Return the ids of all that an update assigns, and "-id" for what it withdraws."""
    return {
        *(accepted.task.id for accepted in update.tasks),
        *(id for items in update.needs.values() for id in items),
        *(network.id for network in update.networks.networks),
        *("mesh" for _ in update.networks.mesh),
        *(f"-{id or kind}" for kind, id in update.withdrawn),
    }


def stored_status(leader: Leader, task_id: str) -> TaskStatus:
    task = leader.store.view.task(task_id)
    assert task is not None
    return task.status


Backup = tuple[int, list[bytes]]


def backup_of(leader: Leader) -> Backup:
    version, chunks = leader.store.backup()
    return version, list(chunks)


@pytest.mark.parametrize("is_leader_new", [False, True])
@on_a_virtual_clock
async def test_when_nothing_has_changed_nothing_is_sent_reported_or_written(is_leader_new: bool):
    async with after_a_session() as (leader, agent):
        index = leader.consensus.applied_index
        if is_leader_new:
            await leader.lead()
        update = await agent.reconnect()
        assert (update.is_complete, contents(update), agent.reported) == (False, set(), [])
        assert leader.consensus.applied_index == index


@on_a_virtual_clock
async def test_network_problems_are_written_only_when_they_have_changed():
    async with after_a_session() as (leader, agent):
        problems, writes = (NetworkTrouble("n2 is not heard"),), []
        for agent.problems in (problems, problems, ()):
            index = leader.consensus.applied_index
            await agent.reconnect()
            writes.append(leader.consensus.applied_index - index)
            assert next(leader.store.view.nodes()).status.network_troubles == agent.problems
        assert writes == [1, 0, 1]


@on_a_virtual_clock
async def test_a_node_that_missed_a_change_of_a_network_is_sent_only_that():
    async with after_a_session() as (leader, agent):
        await leader.write(a_placed_task("new", "n2", "10.0.0.4"))
        (network,) = (await agent.reconnect()).networks.networks
        assert (network.settings, [endpoint.container_id for endpoint in network.endpoints]) == (None, ["new"])


@on_a_virtual_clock
async def test_a_new_leader_sends_only_the_change_of_a_network_that_a_node_missed_under_the_last():
    async with after_a_session() as (leader, agent):
        await leader.write(a_placed_task("new", "n2", "10.0.0.4"))
        await leader.lead()
        (network,) = (await agent.reconnect()).networks.networks
        assert (network.settings, [endpoint.container_id for endpoint in network.endpoints]) == (None, ["new"])


@on_a_virtual_clock
async def test_what_was_removed_meanwhile_is_withdrawn_by_a_leader_that_never_knew_it():
    async with after_a_session() as (leader, agent):
        await leader.writer.write_batch([Delete("task", "own")])
        await leader.lead()
        update = await agent.reconnect()
        assert contents(update) == {"-own", "-key-web-1", "-a.test/web:1", "-net", "mesh"}
        assert list(agent.items) == [("volume", "data-web")]


@on_a_virtual_clock
async def test_an_acknowledged_status_is_reported_again_to_a_leader_restored_from_an_earlier_backup():
    async with after_a_session() as (leader, agent):
        backup = backup_of(leader)
        agent.set_status("own", state=TaskState.FAILED)
        await agent.reconnect()
        assert stored_status(leader, "own").state is TaskState.FAILED
        await leader.restore(*backup)
        await agent.reconnect()
        assert stored_status(leader, "own").state is TaskState.FAILED


@on_a_virtual_clock
async def test_a_live_task_that_the_agent_has_lost_is_sent_again():
    async with after_a_session() as (_, agent):
        del agent.task_statuses["own"]
        assert contents(await agent.reconnect()) == {"own"}


@on_a_virtual_clock
async def test_after_a_gap_the_next_session_starts_with_the_complete_set():
    async with after_a_session() as (_, agent):

        def skip_one(response: pb.SessionResponse) -> None:
            if response.assignments.type == pb.AssignmentsMessage.INCREMENTAL:
                response.assignments.applies_to += 1

        agent.pool.on_response = skip_one
        assert (await agent.reconnect()).is_complete


# -- whatever happens


async def change_the_store(rng: random.Random, leader: Leader) -> None:
    """Ids and addresses follow the store's version, so after a restore they come again with other content."""
    snapshot = leader.store.view
    number, tasks = snapshot.version, list(snapshot.tasks())
    action = rng.choice(["service", "task", "task", "task", "stop", "end", "delete", "node", "volume"])
    if action == "service":
        networks, published = rng.sample(list(NETWORKS), rng.randint(0, 2)), rng.choice([0, 80])
        objects = a_service_with_everything(rng.choice(["web", "db"]), *networks, version=number, published=published)
        await leader.write(*objects)
    elif action == "task":
        revision = rng.choice(list(snapshot.revisions()))
        task = a_task(f"t{number}", service=revision.service_id, node=rng.choice(["n1", "n1", "n2", "n3"]))
        addresses = (f"10.{NETWORKS[on.network_id]}.1.{number}" for on in revision.task_template.networks)
        await leader.write(replace(task, spec_version=revision.spec_version, addresses=tuple(addresses)))
    elif action == "node":
        await leader.write(a_peer_node(rng.randint(2, 3), hostname=rng.choice("hi")))
    elif action == "volume":
        await leader.write(a_location("data-web", rng.choice(["n1", "n2"]), service="web"))
    elif tasks and action == "stop":
        await leader.write(replace(rng.choice(tasks), desired_state=TaskState.SHUTDOWN))
    elif tasks and action == "end":
        await leader.write(replace(rng.choice(tasks), status=TaskStatus(TaskState.FAILED)))
    elif tasks:
        await leader.writer.write_batch([Delete("task", rng.choice(tasks).id)])


def change_a_status(rng: random.Random, agent: RecordingAgent) -> None:
    if live := [id for id, status in agent.task_statuses.items() if not status.state.is_terminal]:
        changes: list[dict[str, Any]] = [
            {"is_shut": rng.random() < 0.5},
            {"message": rng.choice("ab")},
            {"state": TaskState.FAILED, "is_shut": False},
        ]
        agent.set_status(rng.choice(live), **rng.choice(changes))


async def assert_as_after_a_complete_exchange(leader: Leader, agent: RecordingAgent) -> None:
    for task in leader.store.view.tasks_of_node("n1"):
        if not task.state.is_terminal:
            times = {"timestamp": 0.0, "running_at": 0.0}
            assert replace(task.status, **times) == replace(agent.task_statuses[task.id], **times)
    fresh = RecordingAgent(leader)
    assert (await fresh.reconnect()).is_complete
    assert same_views(agent.views, fresh.views)
    assert agent.items == fresh.items


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
@on_a_virtual_clock
async def test_resumed_state_equals_complete_state_after_cuts_new_leaders_and_restores(seed: int):
    rng = random.Random(seed)
    async with leader_of(OBJECTS) as leader:
        await leader.lead()
        agent, backups = RecordingAgent(leader, rng), [backup_of(leader)]
        for _ in range(5):
            async with agent.connected():
                for _ in range(25):
                    draw = rng.random()
                    if draw < 0.55:
                        await change_the_store(rng, leader)
                    elif draw < 0.7:
                        change_a_status(rng, agent)
                    elif draw < 0.82:
                        agent.pool.cut()
                    elif draw < 0.9:
                        await leader.lead()
                    elif draw < 0.96:
                        backups.append(backup_of(leader))
                    else:
                        await leader.restore(*rng.choice(backups))
                    await time_passes(rng.choice([0.0, 0.03, 0.3]))
                agent.pool.cut()
                await time_passes(SETTLE_SECONDS)
            await assert_as_after_a_complete_exchange(leader, agent)
        assert sum(update.networks.place is not None and not update.is_complete for update in agent.updates) >= 5
