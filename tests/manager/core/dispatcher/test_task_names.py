"""Ready aliases and task aliases, from the store through a node's views to the answers of its DNS server."""

import random
from collections.abc import Callable
from ipaddress import ip_address

import pytest
from lib.network.expected_views import (
    a_peer_node,
    a_service_on,
    an_overlay,
    expected_views,
    same_views,
    update_from,
    with_aliases,
)
from lib.specs.builders import a_cluster, a_revision, a_task
from msgspec.structs import replace

from pyswarm.common.specs.replica_alias import replica_alias
from pyswarm.manager.core.dispatcher.networks.network_table import NetworkTable
from pyswarm.manager.core.dispatcher.networks.sent_networks import SentNetworks
from pyswarm.manager.core.dispatcher.networks.views import full_network_update
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.digests import digest_of
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1 import networks_pb2
from pyswarm.worker.dns import answers, records, wire
from pyswarm.worker.dns.zone import Zone
from pyswarm.worker.network.dns import entries
from pyswarm.worker.network.model.views import Views, apply_updates

DOMAIN = "db.shop.svc.cluster.local"
CLIENT = a_service_on("client", "net")
DB = with_aliases(
    a_service_on(
        "shop_db",
        "net",
        aliases=("db",),
        virtual="10.0.255.254",
        container=ContainerSpec(hostname="db-{{.Task.Ordinal}}", domainname=DOMAIN),
    ),
    ready=("db-ready",),
    task=(
        "db-{{.Task.Ordinal}}.other.shop.svc.cluster.local",
        "db-{{.Task.Ordinal}}.db",
        "db-{{.Task.Ordinal}}." + DOMAIN,
        "{{.Service.Name}}-all",
        replica_alias("standby", ordinal=1),
    ),
)


def task(number: int, *, service: Service = DB, slot: int = 1, node: str = "n2", **of_task: TaskState) -> Task:
    """Return the task at 10.0.0.<number>."""
    made = a_task(f"t{number}", service=service, slot=slot, node=node, **of_task)  # type: ignore[arg-type]
    return replace(made, addresses=(f"10.0.0.{number}",))


def waiting(number: int, *, slot: int = 1) -> Task:
    return task(number, slot=slot, node="n3", state=TaskState.READY, desired=TaskState.READY)


class Client:
    """A store, its leader, and a task on node n1 that looks names up."""

    def __init__(self, *objects: Object) -> None:
        own = task(99, service=CLIENT, node="n1")
        nodes = map(a_peer_node, (1, 2, 3))
        services = (CLIENT, a_revision(CLIENT), DB, a_revision(DB))
        self.snapshot = Snapshot.of(a_cluster(), an_overlay(), *nodes, *services, own, *objects, version=1)
        self.table, self.views = NetworkTable(), Views()
        self._session, self._zone = SentNetworks("n1"), Zone()
        list(self.table.fill(self.snapshot))
        self._receive()

    def write(self, *objects: Object) -> None:
        changes: list[Change] = []
        for each in objects:
            stored = self.snapshot.find(type(each), each.id)
            changes.append(Create(each) if stored is None else Update(replace(each, version=stored.version)))
        self.snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
        self.table.follow(events, self.snapshot)
        self._receive()

    def ask(self, name: str, kind: int = wire.A) -> answers.Answer | None:
        client = self._zone.client("10.0.0.99")
        assert client is not None
        return answers.decide(client, name.encode(), kind)

    def hosts(self, name: str) -> list[int]:
        """Return the last bytes of a name's addresses."""
        answer = self.ask(name)
        assert answer is not None
        assert answer.code == wire.NOERROR
        return sorted(value[-1] for value in answer.values)

    def _receive(self) -> None:
        self.views, changes = apply_updates(self.views, [update_from(self._session.catch_up(self.table))])
        for record in entries.records_of_changes(changes):
            self._zone.apply(records.from_line(records.to_lines([record])))


def test_a_ready_alias_follows_the_ready_tasks_and_the_service_keeps_its_virtual_ip():
    client = Client(task(2), task(3, slot=2, state=TaskState.STARTING))
    assert (client.hosts("db-ready"), client.hosts("db")) == ([2], [254])
    client.write(task(3, slot=2))
    assert client.hosts("db-ready") == [2, 3]
    client.write(task(2, desired=TaskState.SHUTDOWN))
    assert client.hosts("db-ready") == [3]


def test_task_aliases_resolve_from_a_tasks_assignment_on():
    client = Client(task(2), task(3, slot=2, state=TaskState.ASSIGNED))
    assert (client.hosts("db-0.db"), client.hosts(f"db-1.{DOMAIN}")) == ([2], [3])
    assert client.hosts("shop_db-all") == [2, 3]
    assert client.hosts("standby") == [3]


@pytest.mark.parametrize(
    "ending", [task(2, state=TaskState.SHUTDOWN), a_peer_node(2, state=NodeState.DOWN)], ids=["stopped", "node lost"]
)
def test_a_slots_names_pass_to_the_waiting_replacement_when_the_old_task_is_gone(ending: Object):
    client, names = Client(task(2)), ("db-0", "db-0.db", f"db-0.{DOMAIN}")
    client.write(task(2, desired=TaskState.SHUTDOWN), waiting(3))
    assert [client.hosts(name) for name in names] == [[2]] * 3
    assert client.hosts("shop_db-all") == [2, 3]
    client.write(ending)
    assert [client.hosts(name) for name in names] == [[3]] * 3


def test_a_replacement_that_is_cancelled_never_gets_the_name_and_one_that_may_start_does():
    client = Client(task(2), waiting(3))
    client.write(replace(waiting(3), desired_state=TaskState.SHUTDOWN), waiting(4))
    assert client.hosts("db-0.db") == [2]
    client.write(replace(waiting(4), desired_state=TaskState.RUNNING))
    assert client.hosts("db-0.db") == [2, 4]


@pytest.mark.parametrize("name", ["db-ready", "shop_db-all", "db-2.db", "db-2.db.net", f"db-2.{DOMAIN}"])
def test_an_alias_without_a_task_does_not_exist_and_is_not_forwarded(name: str):
    assert Client().ask(name) == answers.MISSING


def test_a_reverse_lookup_returns_the_fully_qualified_host_name():
    answer = Client(task(2, slot=2)).ask(ip_address("10.0.0.2").reverse_pointer, wire.PTR)
    assert answer == answers.Answer(wire.NOERROR, wire.PTR, [wire.encoded_name(f"db-1.{DOMAIN}".encode())])


def test_a_name_that_all_tasks_share_is_never_the_result_of_a_reverse_lookup():
    web = with_aliases(a_service_on("web", "net"), ready=("a.svc.cluster.local",), task=("b.svc.cluster.local.",))
    client = Client(web, a_revision(web), task(2, service=web))
    answer = client.ask(ip_address("10.0.0.2").reverse_pointer, wire.PTR)
    assert answer == answers.Answer(wire.NOERROR, wire.PTR, [wire.encoded_name(b"web.1.t2.net")])


def test_a_service_without_these_aliases_is_sent_and_hashed_as_before():
    snapshot = Snapshot.of(an_overlay(), a_peer_node(2), CLIENT, a_revision(CLIENT), task(2, service=CLIENT))
    update = full_network_update(snapshot, an_overlay())
    message = to_message(update, networks_pb2.NetworkViewUpdate)
    assert [field.name for field, _ in message.services[0].ListFields()] == ["id", "name"]
    assert not message.endpoints[0].aliases
    assert digest_of(update.services[0]) == digest_of({"id": "client", "name": "client"})


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_deltas_and_digests_agree_with_those_of_a_new_leader(seed: int):
    rng, client = random.Random(seed), Client()
    states = [TaskState.ASSIGNED, TaskState.READY, TaskState.RUNNING, TaskState.FAILED]
    desired = [TaskState.READY, TaskState.RUNNING, TaskState.SHUTDOWN]
    makers: list[Callable[[int], Object]] = [
        lambda n: task(n, slot=n % 2 + 1, node=f"n{n % 3 + 1}", state=rng.choice(states), desired=rng.choice(desired)),
        lambda n: a_peer_node(n, state=rng.choice([NodeState.READY, NodeState.READY, NodeState.DOWN])),
    ]
    for _ in range(60):
        tasks = map(makers[0], rng.sample(range(2, 8), rng.randint(1, 3)))
        client.write(*tasks, *map(makers[1], rng.sample([2, 3], rng.randint(0, 1))))
        assert same_views(client.views, expected_views(client.snapshot, "n1"))
        new_leader = NetworkTable()
        list(new_leader.fill(client.snapshot))
        assert len({table.topics.subscribed_by("n1")[0].digest for table in (client.table, new_leader)}) == 1
