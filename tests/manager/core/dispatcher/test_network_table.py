"""The network and mesh updates that nodes are sent as the store changes, applied as a node applies them."""

import random
from collections.abc import Collection

import pytest
from lib.network.expected_views import (
    a_data_path,
    a_peer_node,
    a_service_on,
    an_overlay,
    expected_views,
    same_views,
    update_from,
)
from lib.specs.builders import a_cluster, a_port, a_revision, a_task
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import IPV6_PORTS
from pyswarm.manager.core.dispatcher.networks import topic, wide_services
from pyswarm.manager.core.dispatcher.networks.network_table import NetworkTable, StoppingTask
from pyswarm.manager.core.dispatcher.networks.sent_networks import PendingUpdate, SentNetworks
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.network_views import Endpoint, LocalNodeInfo, NetworkService, NetworkViewUpdate, Share
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import STACK_LABEL, Attachment, Network, Service, Task
from pyswarm.proto.model.spec import ClusterSpec, ContainerSpec
from pyswarm.proto.model.states import Availability, NodeState, TaskState
from pyswarm.worker.network.model.views import Views, apply_updates

NODES = [a_peer_node(number) for number in (1, 2, 3)]
WEB = a_service_on("web", "net", aliases=("www",), virtual="10.0.255.254", labels={STACK_LABEL: "shop"})
FRONT = a_service_on("front", published=8080)


def placed(id: str, service: Service, node: str, *addresses: str, **of_task: object) -> Task:
    return replace(a_task(id, service=service, node=node, **of_task), addresses=addresses)  # type: ignore[arg-type]


class Cluster:
    """A store, the leader's table of it, and nodes that receive updates on request."""

    def __init__(self, *objects: Object) -> None:
        revisions = [a_revision(each) for each in objects if isinstance(each, Service)]
        self.snapshot = Snapshot.of(a_cluster(), an_overlay(), *NODES, *objects, *revisions, version=1)
        self.views: dict[str, Views] = {}
        self.sessions: dict[str, SentNetworks] = {}
        self.woken: set[str] = set()
        self.history: list[tuple[tuple[Event, ...], Snapshot]] = []
        self.refill()

    def refill(self) -> list[StoppingTask]:
        self.table = NetworkTable()
        self.woken |= self.sessions.keys()
        stops = list(filter(None, self.table.replay(self.history[-10:], self.snapshot)))
        self.table.topics.take_woken()
        return stops

    def write(self, *objects: Object, gone: Collection[Object] = ()) -> list[StoppingTask]:
        changes: list[Change] = [Delete(KIND_OF[type(each)].name, each.id) for each in gone]
        for each in objects:
            stored = self.snapshot.find(type(each), each.id)
            changes.append(Create(each) if stored is None else Update(replace(each, version=stored.version)))
        self.snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
        self.history.append((tuple(events), self.snapshot))
        stops = self.table.follow(events, self.snapshot)
        self.woken |= self.table.topics.take_woken() | self.table.topics.take_deferred()
        return stops

    def send(self, node_id: str) -> PendingUpdate:
        is_new = node_id not in self.sessions
        update = self.sessions.setdefault(node_id, SentNetworks(node_id)).catch_up(self.table)
        self.views[node_id] = apply_updates(
            self.views.get(node_id, Views()), [update_from(update, is_complete=is_new)]
        )[0]
        self.woken.discard(node_id)
        return update

    def known_to(self, node_id: str) -> Views:
        self.send(node_id)
        return self.views[node_id]


T1, T2 = placed("t1", WEB, "n1", "10.0.0.2"), placed("t2", WEB, "n2", "10.0.0.3", slot=2)


def in_state(task: Task, state: TaskState = TaskState.RUNNING, *, is_shut: bool = False) -> Task:
    return replace(task, status=replace(task.status, state=state, is_shut=is_shut))


def test_a_node_is_sent_a_network_while_it_has_a_live_task_on_it():
    cluster = Cluster(WEB, T1, T2)
    assert cluster.send("n3") == PendingUpdate(LocalNodeInfo(3, 4789, is_entry=True, encrypts=True))
    view = cluster.known_to("n1").networks["net"]
    assert view.endpoints["10.0.0.3"] == Endpoint("10.0.0.3", 2, "t2", "web.2.t2", (), "web", is_serving=True)
    assert view.services["web"] == NetworkService("web", "web", "shop", ("www",), "10.0.255.254")
    assert set(view.peers) == {1, 2}
    cluster.write(in_state(T1, TaskState.FAILED))
    assert cluster.send("n1") == PendingUpdate(withdrawn=(("network", "net"),))


@pytest.mark.parametrize(
    "task",
    [in_state(T2, TaskState.STARTING), in_state(T2, is_shut=True), replace(T2, desired_state=TaskState.SHUTDOWN)],
    ids=["starting", "shut", "to stop"],
)
def test_a_task_that_is_to_get_no_connections_keeps_its_address_and_does_not_serve(task: Task):
    assert not Cluster(WEB, T1, task).known_to("n1").networks["net"].endpoints["10.0.0.3"].is_serving


def test_only_the_address_is_sent_when_a_task_starts_or_stops_serving():
    cluster = Cluster(WEB, T1, in_state(T2, TaskState.STARTING))
    cluster.send("n1")
    for task, member in ((T2, "serving"), (in_state(T2, is_shut=True), "leaving")):
        cluster.write(task)
        (chunk,) = cluster.send("n1").chunks
        assert chunk.build_update() == replace(NetworkViewUpdate("net"), **{member: ("10.0.0.3",)})
        assert cluster.known_to("n1").networks["net"].endpoints["10.0.0.3"].is_serving == (task is T2)


def test_no_name_is_left_of_a_task_that_ended_however_many_changes_a_node_has_missed():
    cluster = Cluster(WEB, T1, T2)
    cluster.send("n1")
    cluster.write(in_state(T2, TaskState.FAILED))
    for number in range(topic.CHANGES_KEPT_MIN):
        brief = placed(f"b{number}", WEB, "n3", f"10.0.1.{number}")
        cluster.write(brief)
        cluster.write(gone=[brief])
    assert set(cluster.known_to("n1").networks["net"].endpoints) == {"10.0.0.2"}


def test_the_old_alias_and_virtual_address_go_with_the_change_of_their_service():
    cluster = Cluster(WEB, T1)
    cluster.send("n1")
    cluster.write(a_service_on("web", "net", aliases=("shop",)))
    assert dict(cluster.known_to("n1").networks["net"].services) == {"web": NetworkService("web", "web", "", ("shop",))}


def test_tasks_of_a_removed_service_are_endpoints_until_they_end():
    cluster = Cluster(WEB, T1, T2)
    cluster.write(gone=[WEB])
    view = cluster.known_to("n1").networks["net"]
    assert (len(view.endpoints), len(view.services)) == (2, 0)


def test_who_is_a_peer_follows_from_what_the_managers_store_of_nodes_and_from_nothing_else():
    cluster = Cluster(WEB, T1, T2)
    cluster.send("n1")
    cluster.write(a_peer_node(2, state=NodeState.DOWN))
    (chunk,) = cluster.send("n1").chunks
    assert (chunk.build_update().gone_peers, chunk.build_update().gone_endpoints) == ((2,), ("10.0.0.3",))
    cluster.write(a_peer_node(2))
    assert set(cluster.known_to("n1").peers) == {2}


def test_a_host_name_of_the_spec_is_an_alias_as_the_node_fills_it_in():
    named = a_service_on("db", "net", container=ContainerSpec(hostname="{{.Node.Hostname}}-{{.Task.Slot}}"))
    cluster = Cluster(named, placed("d", named, "n1", "10.0.0.9", slot=3))
    assert cluster.known_to("n1").networks["net"].endpoints["10.0.0.9"].aliases == ("n1-3",)


def test_a_manually_connected_container_is_an_endpoint_and_its_node_is_sent_the_network():
    attached = Attachment("a", 1, network_id="net", node_id="n3", container_id="c", name="box", address="10.0.0.7")
    endpoints = Cluster(WEB, T1, attached).known_to("n3").networks["net"].endpoints
    assert endpoints["10.0.0.7"] == Endpoint("10.0.0.7", 3, "c", "box", is_serving=True)
    assert "10.0.0.2" in endpoints


def test_nodes_that_are_equally_far_behind_are_sent_the_same_chunks():
    cluster = Cluster(WEB, T1, T2)
    assert cluster.send("n1").chunks == cluster.send("n2").chunks
    cluster.write(placed("t3", WEB, "n1", "10.0.0.4"))
    (one,), (other,) = cluster.send("n1").chunks, cluster.send("n2").chunks
    assert one is other
    assert (one.encoded(lambda _: b"once"), other.encoded(lambda _: b"twice")) == (b"once", b"once")


def test_a_change_is_one_chunk_for_all_nodes_whenever_they_read():
    cluster = Cluster(WEB, T1, T2)
    cluster.send("n1"), cluster.send("n2")
    one_by_one = ()
    for number in (3, 4, 5):
        cluster.write(placed(f"t{number}", WEB, "n1", f"10.0.0.{number + 1}"))
        one_by_one += cluster.send("n1").chunks
    assert cluster.send("n2").chunks == one_by_one


def test_a_node_that_has_missed_many_steps_gets_a_few_chunks_without_what_has_come_and_gone():
    cluster = Cluster(WEB, T1, T2, *(placed(f"m{n}", WEB, "n1", f"10.0.2.{n}") for n in range(200)))
    cluster.send("n1"), cluster.send("n2")
    for number in range(100):
        brief = placed(f"b{number}", WEB, "n1", f"10.0.1.{number}")
        cluster.write(brief, gone=[task] if (task := cluster.snapshot.task(f"b{number - 1}")) else [])
        cluster.send("n1")
    updates = [chunk.build_update() for chunk in cluster.send("n2").chunks]
    assert all(update.settings is None for update in updates)
    assert sum(len(update.endpoints) for update in updates) == len(updates) == 13, "blocks of 1, 4 and 16 steps"
    assert cluster.views["n2"].networks == cluster.views["n1"].networks


def test_the_digest_depends_on_the_content_and_not_on_its_history():
    cluster = Cluster(WEB, T1)
    (network,) = cluster.table.topics.subscribed_by("n1")
    digests = [network.digest]
    for written in (T2, in_state(T2, is_shut=True), an_overlay(ipv6=True)):
        cluster.write(written)
        digests.append(network.digest)
    assert len(set(digests)) == 4
    cluster.refill()
    assert cluster.table.topics.subscribed_by("n1")[0].digest == digests[-1]


def test_a_node_with_a_known_digest_is_sent_only_the_later_changes():
    cluster = Cluster(WEB, T1, T2)
    (network,) = cluster.table.topics.subscribed_by("n1")
    earlier = network.digest
    cluster.write(in_state(T2, is_shut=True))
    assert [chunk.build_update() for chunk in network.since_digest(earlier)] == [
        NetworkViewUpdate("net", leaving=("10.0.0.3",))
    ]
    assert network.since_digest(network.digest) == ()
    assert network.since_digest(earlier + 1) == network.full_state()


def test_a_new_leader_sends_deltas_to_a_node_that_is_a_few_commits_behind():
    cluster = Cluster(WEB, T1)
    cluster.write(T2)
    earlier = cluster.table.topics.subscribed_by("n1")[0].digest
    cluster.write(replace(T2, desired_state=TaskState.SHUTDOWN))
    cluster.write(in_state(T2, TaskState.SHUTDOWN))
    cluster.write(replace(T1, desired_state=TaskState.SHUTDOWN))
    assert [stop.task.id for stop in cluster.refill()] == ["t1"]
    updates = [chunk.build_update() for chunk in cluster.table.topics.subscribed_by("n1")[0].since_digest(earlier)]
    assert [(update.settings, update.leaving, update.gone_endpoints) for update in updates] == [
        (None, ("10.0.0.3",), ()),
        (None, (), ("10.0.0.3",)),
        (None, ("10.0.0.2",), ()),
    ]


def test_a_node_that_is_far_behind_is_sent_the_full_state():
    cluster = Cluster(WEB, T1, T2)
    cluster.send("n1"), cluster.send("n2")
    cluster.write(placed("t3", WEB, "n1", "10.0.0.4"))
    cluster.send("n1")
    for _ in range(2):
        cluster.table.topics.evict_unused()
    assert cluster.send("n2").chunks[0].build_update().settings is not None
    assert cluster.views["n2"].networks["net"].endpoints == cluster.views["n1"].networks["net"].endpoints


def test_the_full_state_is_cached_for_as_long_as_nodes_read_it():
    cluster = Cluster(WEB, T1)
    (network,) = cluster.table.topics.subscribed_by("n1")
    first = network.full_state()
    for _ in range(2):
        cluster.table.topics.evict_unused()
        assert network.full_state() == first
    for _ in range(2):
        cluster.table.topics.evict_unused()
    assert network.full_state() != first


def test_startup_steps_and_tasks_without_networks_wake_no_session():
    plain = a_service_on("plain", ports=(a_port(),))
    cluster = Cluster(WEB, plain, T1, in_state(T2, TaskState.ASSIGNED))
    cluster.send("n1")
    cluster.write(in_state(T2, TaskState.STARTING), placed("p", plain, "n1"))
    assert cluster.write(placed("p", plain, "n1", desired=TaskState.SHUTDOWN)) == []
    assert not cluster.woken


def test_the_mesh_is_not_sent_while_no_port_is_published():
    cluster = Cluster()
    assert not cluster.send("n1").chunks
    cluster.write(FRONT, a_revision(FRONT))
    assert cluster.woken >= {"n1"}
    assert set(cluster.known_to("n1").mesh.peers) == {1, 2, 3}
    cluster.write(gone=[FRONT])
    assert cluster.send("n1").withdrawn == (("mesh", ""),)


def test_shares_count_the_tasks_that_serve_by_the_ports_of_their_own_revisions():
    moved = a_service_on("front", "six", published=9090, spec_version=2)
    old = [placed(f"o{slot}", FRONT, "n2", slot=slot) for slot in (1, 2)]
    cluster = Cluster(FRONT, an_overlay("six", number=6, ipv6=True), *old)
    starting = placed("s", moved, "n1", "10.6.0.3", state=TaskState.STARTING)
    cluster.write(moved, a_revision(moved), placed("new", moved, "n3", "10.6.0.2"), starting)
    assert set(cluster.known_to("n1").mesh.shares.values()) == {
        Share("tcp", 8080, 2, 2),
        Share("tcp", 9090, 3, 1, True),
    }


def test_shares_accept_ipv6_while_their_node_has_the_feature():
    cluster = Cluster(FRONT, placed("t", FRONT, "n2"))
    for features in ((IPV6_PORTS,), ()):
        node = cluster.table.snapshot.node("n2")
        cluster.write(replace(node, description=replace(node.description, features=features)))
        shares = list(cluster.known_to("n1").mesh.shares.values())
        assert shares == [Share("tcp", 8080, 2, 1, accepts_ipv6=bool(features))]


@pytest.mark.parametrize("network", ["host", "none"])
def test_tasks_without_a_network_of_their_own_have_no_share(network: str):
    service = a_service_on("front", network, published=8080)
    assert not Cluster(service, placed("f", service, "n2")).send("n1").chunks


def test_a_node_without_the_mesh_is_not_sent_it_and_has_no_share():
    cluster = Cluster(FRONT, a_peer_node(2, has_mesh=False), placed("f", FRONT, "n2"))
    assert not cluster.send("n2").chunks
    mesh = cluster.known_to("n1").mesh
    assert (set(mesh.peers), len(mesh.shares)) == ({1, 3}, 0)


def test_a_non_entry_node_is_sent_the_mesh_while_it_has_a_task():
    edge = a_peer_node(1, labels={"edge": "yes"}, availability=Availability.DRAIN)
    cluster = Cluster(FRONT, edge, a_cluster(spec=ClusterSpec(mesh_nodes=("node.labels.edge==yes",))))
    assert cluster.send("n2") == PendingUpdate(LocalNodeInfo(2, 4789, encrypts=True))
    task = placed("f", FRONT, "n2", state=TaskState.ASSIGNED)
    for step in (task, replace(in_state(task), desired_state=TaskState.SHUTDOWN)):
        cluster.write(step)
        assert set(cluster.known_to("n2").mesh.peers) == set(cluster.known_to("n1").mesh.peers) == {1, 2}
    cluster.write(in_state(task, TaskState.SHUTDOWN))
    assert cluster.send("n2").withdrawn == (("mesh", ""),)


def test_an_entry_that_is_down_stays_a_peer_and_loses_its_shares():
    cluster = Cluster(FRONT, placed("f", FRONT, "n2"))
    cluster.write(a_peer_node(2, state=NodeState.DOWN))
    mesh = cluster.known_to("n1").mesh
    assert (mesh.peers[2].is_down, len(mesh.shares)) == (True, 0)


def test_only_the_stop_of_a_task_that_has_served_is_found():
    tasks = [T1, in_state(T2, is_shut=True), placed("t3", WEB, "n3", "10.0.0.4", state=TaskState.STARTING)]
    cluster = Cluster(WEB, *tasks)
    stops = cluster.write(*(replace(task, desired_state=TaskState.REMOVE) for task in tasks))
    assert [(stop.task.id, stop.topics) for stop in stops] == [("t1", ("net",))]
    assert cluster.refill() == stops


# -- whatever happens

NETWORKS = {"net": 0, "six": 6}


def any_service(rng: random.Random, snapshot: Snapshot) -> list[Object]:
    id = rng.choice("ab")
    service = a_service_on(
        id,
        *sorted(rng.sample(list(NETWORKS), rng.randint(0, 2))),
        aliases=rng.choice([(), ("x",)]),
        published=rng.choice([0, 80, 81]),
        spec_version=snapshot.version,
        container=ContainerSpec(hostname=rng.choice(["", "{{.Node.Hostname}}"])),
    )
    return [service, a_revision(service)]


def any_node(rng: random.Random, snapshot: Snapshot) -> list[Object]:
    state = rng.choice([NodeState.READY] * 3 + [NodeState.DOWN])
    node = a_peer_node(rng.randint(1, 4), state=state, hostname=rng.choice("hi"), labels={"edge": rng.choice("yn")})
    path = a_data_path(rng.randint(1, 9), has_mesh=rng.random() < 0.8)
    return [replace(node, description=replace(node.description, data_path=path))]


def any_new_task(rng: random.Random, snapshot: Snapshot) -> list[Object]:
    revisions = list(snapshot.revisions())
    if not revisions:
        return []
    revision, id = rng.choice(revisions), f"t{snapshot.version}"
    addresses = [f"10.{NETWORKS[on.network_id]}.0.{snapshot.version}" for on in revision.task_template.networks]
    task = a_task(id, service=revision.service_id, node=f"n{rng.randint(1, 4)}", spec_version=revision.spec_version)
    return [replace(task, addresses=tuple(addresses))]


def any_step(rng: random.Random, snapshot: Snapshot) -> list[Object]:
    states = [TaskState.STARTING, TaskState.RUNNING, TaskState.RUNNING, TaskState.FAILED]
    desired = rng.choice([TaskState.RUNNING, TaskState.RUNNING, TaskState.SHUTDOWN])
    tasks = [task for task in snapshot.tasks() if rng.random() < 0.3]
    return [replace(in_state(t, rng.choice(states), is_shut=rng.random() < 0.2), desired_state=desired) for t in tasks]


def any_other(rng: random.Random, snapshot: Snapshot) -> list[Object]:
    name, node = rng.choice(list(NETWORKS)), f"n{rng.randint(1, 4)}"
    address = f"10.{NETWORKS[name]}.1.{snapshot.version}"
    others: list[Object] = [
        an_overlay(name, number=NETWORKS[name], ipv6=rng.random() < 0.5),
        Attachment(rng.choice("pq"), network_id=name, node_id=node, container_id="c", address=address),
        a_cluster(spec=ClusterSpec(mesh_nodes=rng.choice([(), ("node.labels.edge==y",)]))),
    ]
    return [rng.choice(others)]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_a_view_plus_its_deltas_equals_the_full_view_however_they_are_split(seed: int, monkeypatch: pytest.MonkeyPatch):
    """Also when objects are deleted in an order that managers never write, and when only woken nodes are
    sent updates.
    """
    rng = random.Random(seed)
    monkeypatch.setattr(topic, "ENTRIES_PER_CHUNK", rng.choice([1, 3, 200]))
    monkeypatch.setattr(topic, "CHANGES_KEPT_MIN", rng.choice([0, 64]))
    monkeypatch.setattr(topic, "FULL_STATE_REUSE_RATIO", rng.choice([1, 4]))
    monkeypatch.setattr(topic, "MERGE_FACTOR", rng.choice([2, 4]))
    monkeypatch.setattr(wide_services, "WIDE_SERVICE_NODES", rng.choice([0, 1, 500]))
    cluster = Cluster()
    for _ in range(120):
        snapshot = cluster.snapshot
        makers = rng.sample([any_service, any_node, any_new_task, any_step, any_other], rng.randint(1, 3))
        written = [each for make in makers for each in make(rng, snapshot)]
        there = [
            *snapshot.tasks(),
            *snapshot.services(),
            *snapshot.revisions(),
            *snapshot.nodes(),
            *snapshot.all(Network),
        ]
        gone = [
            o
            for o in [*there, *snapshot.all(Attachment)]
            if rng.random() < 0.02 and o.id not in {w.id for w in written}
        ]
        cluster.write(*written, gone=gone)
        # The hub wakes a node for its own place.
        is_for_all = snapshot.cluster != cluster.snapshot.cluster
        cluster.woken |= {node.id for node in cluster.snapshot.nodes() if is_for_all or node != snapshot.node(node.id)}
        if rng.random() < 0.03:
            cluster.refill()
        for node in cluster.snapshot.nodes():
            if rng.random() < 0.05:
                cluster.sessions.pop(node.id, None)
            if rng.random() < 0.4:
                if node.id in cluster.woken or node.id not in cluster.sessions:
                    cluster.send(node.id)
                assert same_views(cluster.views[node.id], expected_views(cluster.snapshot, node.id))
