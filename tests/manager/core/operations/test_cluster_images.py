"""Images stored in the cluster, and the nodes that hold them."""

import pytest
from lib.specs.builders import a_cluster, a_node, a_service, a_service_spec
from msgspec.structs import replace

from pyswarm.manager.core.operations import cluster_images as decide
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidReference, NotFound
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import ClusterImage, Node
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.states import NodeState

OLD, NEW = "sha256:" + "a" * 64, "sha256:" + "b" * 64
ALL = ("a", "b", "c", "d", "e")
NODES = [a_node(id) for id in ALL]
KEPT = ClusterImage(f"app:1@{OLD}", 1, name="app:1", digest=OLD, keepers=ALL[:3], holders=ALL[:3])
BUILT = replace(KEPT, stack="app", inputs_digest="abc")
CLUSTER = a_cluster()
DAY = 86400.0


def after(snapshot: Snapshot, plan: Plan) -> Snapshot:
    return snapshot.with_changes(plan.changes, version=snapshot.version + 2)


def push(snapshot: Snapshot, digest: str, name: str = "docker.io/library/app:1") -> Plan:
    return decide.push_image(snapshot, name, digest, size_bytes=1, node_id="c", now=100.0, serving=ALL)


def test_the_pushing_node_holds_it_and_those_with_the_fewest_images_are_assigned() -> None:
    snapshot = Snapshot.of(*NODES, KEPT)
    (image,) = decide.images_named(after(snapshot, push(snapshot, NEW, "other")), "other:latest")
    assert (image.id, image.keepers, image.holders) == (f"other:latest@{NEW}", ("c", "d", "e"), ("c",))


def test_nothing_is_stored_that_is_malformed() -> None:
    snapshot = Snapshot.of(CLUSTER, *NODES)
    with pytest.raises(InvalidReference):
        push(snapshot, "sha256:short")


def test_a_lost_holder_stays_assigned_until_its_successor_has_the_image() -> None:
    snapshot = Snapshot.of(*NODES, a_node("a", state=NodeState.DOWN), KEPT)
    snapshot = after(snapshot, decide.reconcile_images(snapshot, ALL, now=0))
    assert next(snapshot.all(ClusterImage)).keepers == ("a", "b", "c", "d")
    assert not decide.reconcile_images(snapshot, ALL, now=0).changes
    assert not decide.confirm_image(snapshot, OLD, "e", has_it=True).changes
    snapshot = after(snapshot, decide.confirm_image(snapshot, OLD, "d", has_it=True))
    (image,) = after(snapshot, decide.reconcile_images(snapshot, ALL, now=0)).all(ClusterImage)
    assert image.keepers == image.holders == ("b", "c", "d")


def test_an_assigned_node_that_does_not_get_the_image_in_time_gives_way_to_one_that_does() -> None:
    snapshot = Snapshot.of(*NODES, replace(KEPT, holders=("a", "b"), size_bytes=10**8, updated_at=1000.0))
    waiting = decide.reconcile_images(snapshot, ALL, now=1129)
    assert (waiting.changes, waiting.recheck_at) == ((), 1130)
    snapshot = after(snapshot, decide.reconcile_images(snapshot, ALL, now=1130))
    assert next(snapshot.all(ClusterImage)).keepers == ("a", "b", "c", "d")
    snapshot = after(snapshot, decide.confirm_image(snapshot, OLD, "d", has_it=True))
    (image,) = after(snapshot, decide.reconcile_images(snapshot, ALL, now=1131)).all(ClusterImage)
    assert image.keepers == image.holders == ("a", "b", "d")


@pytest.mark.parametrize(("state", "count", "assigned"), [("READY", 30, 12), ("READY", 4, 4), ("DOWN", 30, 4)])
def test_an_image_that_no_node_can_fetch_is_assigned_to_a_bounded_number_of_nodes(
    state: str, count: int, assigned: int
) -> None:
    ids = [f"n{n}" for n in range(count)]
    image = replace(KEPT, keepers=("n0",), holders=("n0",))
    snapshot = Snapshot.of(*map(a_node, ids[1:]), a_node("n0", state=NodeState[state]), image)
    while (plan := decide.reconcile_images(snapshot, ids, now=1000)).changes:
        snapshot = after(snapshot, plan)
    assert (len(next(snapshot.all(ClusterImage)).keepers), plan.recheck_at) == (assigned, None)


def test_a_tags_previous_image_stays_while_a_rollback_needs_it() -> None:
    service = replace(a_service(image=f"app:1@{NEW}"), previous_spec=a_service_spec(image=KEPT.id))
    for others, stays in (((service,), True), ((), False)):
        snapshot = Snapshot.of(*NODES, KEPT, *others)
        snapshot = after(snapshot, push(snapshot, NEW))
        assert after(snapshot, decide.reconcile_images(snapshot, ALL, now=101)).find(ClusterImage, KEPT.id) is not None
        assert (
            after(snapshot, decide.reconcile_images(snapshot, ALL, now=1000)).find(ClusterImage, KEPT.id) is not None
        ) == stays


def reconciled(snapshot: Snapshot, *days: float) -> Snapshot:
    for day in days:
        snapshot = after(snapshot, decide.reconcile_images(snapshot, ALL, now=day * DAY))
    return snapshot


def test_an_image_that_was_built_for_a_removed_stack_goes_30_days_after_the_stack() -> None:
    snapshot = reconciled(Snapshot.of(CLUSTER, *NODES, BUILT), 100)
    assert decide.reconcile_images(snapshot, ALL, now=101 * DAY).recheck_at == 130 * DAY
    assert reconciled(snapshot, 129).count("image") == 1
    assert reconciled(snapshot, 130).count("image") == 0


@pytest.mark.parametrize(
    "objects",
    [
        (BUILT, Stack("app")),
        (BUILT, a_service(image=BUILT.id)),
        (BUILT, a_service(image="docker.io/library/app:1")),
        (replace(BUILT, inputs_digest=""),),
    ],
    ids=["its stack exists", "a service runs it", "a service names its tag", "it was loaded"],
)
def test_a_stacks_image_stays_if_it_is_needed_or_cannot_be_built_again(objects: tuple[Object, ...]) -> None:
    assert reconciled(Snapshot.of(CLUSTER, *NODES, *objects), 100, 200, 300).count("image") == 1


def test_the_30_days_start_again_when_the_stack_returns_or_the_image_is_built_again() -> None:
    orphaned = replace(BUILT, orphaned_since=DAY)
    (returned,) = reconciled(Snapshot.of(CLUSTER, *NODES, orphaned, Stack("app")), 20).all(ClusterImage)
    snapshot = Snapshot.of(CLUSTER, *NODES, orphaned)
    (rebuilt,) = after(snapshot, push(snapshot, OLD)).all(ClusterImage)
    assert (returned.orphaned_since, rebuilt.orphaned_since) == (0, 0)


def test_an_image_is_not_removed_from_under_a_service() -> None:
    with pytest.raises(FailedPrecondition, match="service web needs app:1"):
        decide.remove_images(Snapshot.of(KEPT, a_service(image=f"docker.io/library/{KEPT.id}")), "app:1")
    with pytest.raises(NotFound):
        decide.remove_images(Snapshot.of(KEPT), "app:2")
    assert decide.remove_images(Snapshot.of(KEPT), "app:1").changes


def test_a_push_is_rejected_by_default_with_other_architectures() -> None:
    snapshot = Snapshot.of(*NODES)
    decide.check_all_nodes_support(snapshot, "amd64")
    with pytest.raises(FailedPrecondition, match="made for arm64"):
        decide.check_all_nodes_support(snapshot, "arm64")


def short_of_space(node_id: str, condition: str = "DiskLow") -> Node:
    node = a_node(node_id)
    return replace(node, status=replace(node.status, conditions=(NodeCondition(condition),)))


@pytest.mark.parametrize("condition", ["DiskLow", "DiskFull"])
@pytest.mark.parametrize(("holders", "keepers"), [("abc", "bcd"), ("ab", "abcd"), ("a", "abcd"), ("b", "bcd")], ids=str)
def test_a_node_that_is_short_of_space_holds_only_a_copy_that_is_not_spare(
    condition: str, holders: str, keepers: str
) -> None:
    snapshot = Snapshot.of(*NODES, short_of_space("a", condition), replace(KEPT, holders=tuple(holders)))
    snapshot = after(snapshot, decide.reconcile_images(snapshot, ALL, now=0))
    assert next(snapshot.all(ClusterImage)).keepers == tuple(keepers)
    assert not decide.reconcile_images(snapshot, ALL, now=0).changes
    assert "a" not in decide.images_named(after(snapshot, push(snapshot, NEW, "other")), "other")[0].keepers


def test_of_a_burst_of_deploys_only_the_previous_image_stays_for_long() -> None:
    former = [replace(KEPT, id=f"app:1@sha256:{n:064}", former_since=100.0 + n) for n in range(5)]
    snapshot = Snapshot.of(*NODES, *former)
    assert not decide.reconcile_images(snapshot, ALL, now=159).changes
    assert list(after(snapshot, decide.reconcile_images(snapshot, ALL, now=200)).all(ClusterImage)) == former[-1:]
