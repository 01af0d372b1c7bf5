"""From which peers nodes fetch an image, and which images they must retain."""

from collections import Counter
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.specs.builders import FakeClock, a_cluster, a_node, a_revision, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.manager.core.ca.root import key_to_pem, new_key
from pyswarm.manager.core.ca.tickets import public_ticket_key
from pyswarm.manager.core.dispatcher.assignments import assignments_of
from pyswarm.manager.core.dispatcher.image_sources import SourceTree
from pyswarm.manager.core.dispatcher.serving.image_watch import ImageSession, ImageWatch
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Cluster, ClusterImage, RootCA
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import layers_pb2 as pb

DIGEST, FORMER = "sha256:" + "a" * 64, "sha256:" + "b" * 64
WEB = a_service(image=f"web:1@{DIGEST}")
CLUSTER = replace(a_cluster(), root_ca=RootCA(ticket_key_pem=key_to_pem(new_key())))


def test_the_first_node_pulls_from_the_registry_and_no_node_serves_more_than_two() -> None:
    tree, depth = SourceTree(), {"": 0}
    sources_by_node = {f"n{n}": tree.assign_sources(f"n{n}", serves=True) for n in range(1000)}
    assert [node for node, sources in sources_by_node.items() if not sources] == ["n0"]
    assert max(Counter(sources[0] for sources in sources_by_node.values() if sources).values()) == 2
    for node, sources in sources_by_node.items():
        depth[node] = depth[sources[0] if sources else ""] + 1
    assert max(depth.values()) == 10
    assert sources_by_node["n2"] == ("n0", "n1"), "should the first die, one more pull is enough"


def test_nodes_that_have_the_image_come_first_and_those_that_do_not_serve_never() -> None:
    tree = SourceTree()
    tree.assign_sources("fetching", serves=True)
    tree.add_holder("shut", serves=False)
    tree.add_holder("has", serves=True)
    assert tree.assign_sources("new", serves=False) == ("has", "fetching")
    assert tree.assign_sources("fetching", serves=True) == ("has",)
    tree.leave("has")
    assert tree.assign_sources("last", serves=True) == ("fetching",)


@given(
    st.lists(st.tuples(st.sampled_from(["assign", "assign", "hold", "leave"]), st.sampled_from("abcdef")), max_size=40)
)
def test_a_source_has_the_image_or_joined_earlier(steps: list[tuple[str, str]]) -> None:
    tree, since = SourceTree(), dict[str, int]()
    for position, (step, node) in enumerate(steps):
        if step == "assign":
            since[node] = since[node] if since.get(node, -1) >= 0 else position
            assert all(since[source] < since[node] for source in tree.assign_sources(node, serves=True))
        elif step == "hold":
            tree.add_holder(node, serves=True)
            since[node] = -1
        else:
            tree.leave(node)
            since.pop(node, None)
    assert len(tree) == len(since)


class Leader:
    def __init__(self, *nodes: str, cluster: Cluster = CLUSTER) -> None:
        self.cluster = cluster
        self._always = [WEB, a_revision(WEB), *(a_node(id, addr=f"{id}.lab") for id in nodes)]
        self._store: Any = SimpleNamespace(view=Snapshot.of(cluster, *self._always))
        self.watch = ImageWatch(store=self._store, writer=self._store, clock=FakeClock(), wake=lambda _: None)
        self.listeners: dict[str, ImageSession] = {id: self.watch.opened(id, 7947) for id in nodes}

    def sent_to(self, node: str, *objects: Object) -> list[pb.AssignedImage]:
        seen = Snapshot.of(self.cluster, *self._always, *objects)
        needs, _ = self.watch.next_update(self.listeners[node], seen, assignments_of(seen, node).tasks.values())
        return [pb.AssignedImage.FromString(need.content) for need in needs if isinstance(need.content, bytes)]


def test_many_tasks_cost_one_ticket_and_those_that_run_none() -> None:
    leader = Leader("a", "b")
    (runs,) = leader.sent_to("a", a_task(service=WEB, node="a"))
    assert (runs.may_be_asked_for, runs.HasField("ticket")) == (True, False)
    new = [a_task(f"t{n}", service=WEB, slot=n, node="b", state=TaskState.ASSIGNED) for n in range(9)]
    (assignment,) = leader.sent_to("b", *new)
    assert (assignment.ticket.node_id, assignment.ticket.digest, [each.host for each in assignment.sources]) == (
        "b",
        DIGEST,
        ["a.lab"],
    )
    assert leader.sent_to("b", *new[1:]) == []
    assert leader.sent_to("b", a_task(service=WEB, node="b")) == []


def test_a_waiting_node_is_reassigned_without_the_sources_that_are_gone() -> None:
    leader, waits = Leader("a", "b", "c"), a_task(service=WEB, node="b", state=TaskState.PREPARING)
    leader.sent_to("a", a_task(service=WEB, node="a"))
    leader.sent_to("b", waits)
    leader.watch.closed(leader.listeners["a"])
    leader.sent_to("c", a_task(service=WEB, node="c"))
    leader.listeners["b"].is_due = True
    assert [each.name for each in leader.sent_to("b", waits)[0].sources] == ["c"]


def test_a_single_node_does_not_serve_images() -> None:
    (assignment,) = Leader("a").sent_to("a", a_task(service=WEB, node="a", state=TaskState.ASSIGNED))
    assert (assignment.why, assignment.may_be_asked_for, assignment.HasField("ticket")) == ("task", False, False)


def test_a_holder_is_sent_its_sources_and_a_rollback_image_is_retained() -> None:
    leader = Leader("a", "b")
    kept = ClusterImage(f"web:1@{DIGEST}", name="web:1", digest=DIGEST, keepers=("a", "b"), holders=("a",))
    (assignment,) = leader.sent_to("b", kept)
    assert (assignment.why, assignment.is_of_cluster, [each.name for each in assignment.sources]) == (
        "cluster",
        True,
        ["a"],
    )
    updated = replace(WEB, previous_spec=a_service_spec(image=f"web:0@{FORMER}"))
    sent_to_a = leader.sent_to("a", updated, a_task(service=WEB, node="a"))
    assert {each.id: each.why for each in sent_to_a} == {DIGEST: "task", FORMER: "rollback"}


def test_a_source_gets_the_ticket_key_once() -> None:
    leader, runs = Leader("a", "b"), a_task(service=WEB, node="a")
    assert [each.ticket_key for each in leader.sent_to("a", runs)] == [
        public_ticket_key(CLUSTER.root_ca.ticket_key_pem)
    ]
    assert leader.sent_to("a", runs) == []


@pytest.mark.parametrize(
    ("reference", "built_on", "is_of_cluster"),
    [
        (f"web:1@{DIGEST}", "", True),
        (f"docker.io/library/web@{DIGEST}", "", True),
        ("web:1", "a", True),
        ("web:1", "", False),
        (f"web:1@{FORMER}", "a", False),
        (f"registry.test/web:1@{DIGEST}", "a", False),
    ],
)
@pytest.mark.parametrize("state", [TaskState.ASSIGNED, TaskState.RUNNING])
def test_even_a_single_node_learns_which_references_are_in_no_registry(
    reference: str, built_on: str, is_of_cluster: bool, state: TaskState
) -> None:
    image = ClusterImage(f"web:1@{DIGEST}", name="web:1", digest=DIGEST, built_on=built_on)
    service = a_service(image=reference)
    task = a_task(service=service, node="a", state=state)
    (assignment,) = Leader("a").sent_to("a", image, service, a_revision(service), task)
    assert assignment.is_of_cluster == is_of_cluster


@pytest.mark.parametrize(
    ("holder", "sources", "has_no_holder"),
    [("a", ["a"], False), ("silent", ["backups"], False), ("removed", ["backups"], True)],
)
def test_the_backups_are_a_source_only_without_a_connected_holder(
    holder: str, sources: list[str], has_no_holder: bool
) -> None:
    leader = Leader("a", "b")
    leader.watch.backup_source = pb.ImageSource(name="backups")
    image = ClusterImage(f"web:1@{DIGEST}", name="web:1", digest=DIGEST, keepers=(holder, "b"), holders=(holder,))
    (assignment,) = leader.sent_to("b", image, a_node("silent"), BackupTarget("offsite", is_paused=True))
    assert ([source.name for source in assignment.sources], assignment.has_no_holder) == (sources, has_no_holder)


@pytest.mark.parametrize(
    ("origin", "may_be_pulled"),
    [({}, True), ({"has_no_registry": True}, False), ({"built_on": "a"}, False), ({"stack": "shop"}, False)],
)
def test_only_an_image_that_may_have_come_from_a_registry_falls_back_to_it(
    origin: dict[str, Any], may_be_pulled: bool
) -> None:
    image = ClusterImage(f"web:1@{DIGEST}", name="web:1", digest=DIGEST, keepers=("b",), **origin)
    (assignment,) = Leader("a", "b").sent_to("b", image)
    assert (assignment.is_of_cluster, assignment.may_be_pulled) == (True, may_be_pulled)
