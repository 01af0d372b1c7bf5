"""Images stored in the cluster, and the nodes that hold them."""

import pytest
from lib.builders import a_cluster, a_node, a_service, a_service_spec
from msgspec.structs import replace

from pyswarm.manager.orchestrator import cluster_images as decide
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.formats import NotUpgradedYet, check_writable
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidReference, NotFound
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.states import NodeState

OLD, NEW = "sha256:" + "a" * 64, "sha256:" + "b" * 64
ALL = ("a", "b", "c", "d", "e")
NODES = [a_node(id) for id in ALL]
KEPT = ClusterImage(f"app:1@{OLD}", 1, name="app:1", digest=OLD, keepers=ALL[:3], holders=ALL[:3])


def after(seen: Snapshot, plan: Plan) -> Snapshot:
    return seen.with_changes(plan.changes, version=seen.version + 2)


def push(seen: Snapshot, digest: str, name: str = "docker.io/library/app:1") -> Plan:
    return decide.push_image(seen, name, digest, size_bytes=1, node_id="c", now=100.0, serving=ALL)


def test_who_pushes_has_it_and_those_that_keep_least_are_to() -> None:
    seen = Snapshot.of(*NODES, KEPT)
    (image,) = decide.images_called(after(seen, push(seen, NEW, "other")), "other:latest")
    assert (image.id, image.keepers, image.holders) == (f"other:latest@{NEW}", ("c", "d", "e"), ("c",))


def test_nothing_is_stored_that_is_malformed_or_that_an_older_manager_cannot_read() -> None:
    seen = Snapshot.of(replace(a_cluster(), format=1), *NODES)
    with pytest.raises(InvalidReference):
        push(seen, "sha256:short")
    with pytest.raises(NotUpgradedYet):
        check_writable(push(seen, OLD).changes, seen)


def test_a_lost_keeper_stays_one_until_its_successor_has_the_image() -> None:
    seen = Snapshot.of(*NODES, a_node("a", state=NodeState.DOWN), KEPT)
    seen = after(seen, decide.keep_images(seen, ALL, now=0))
    assert next(seen.all(ClusterImage)).keepers == ("a", "b", "c", "d")
    assert not decide.keep_images(seen, ALL, now=0).changes
    assert not decide.confirm_image(seen, OLD, "e", has_it=True).changes
    seen = after(seen, decide.confirm_image(seen, OLD, "d", has_it=True))
    (image,) = after(seen, decide.keep_images(seen, ALL, now=0)).all(ClusterImage)
    assert image.keepers == image.holders == ("b", "c", "d")


def test_a_keeper_that_does_not_get_the_image_in_time_gives_way_to_one_that_does() -> None:
    seen = Snapshot.of(*NODES, replace(KEPT, holders=("a", "b"), size_bytes=10**8, updated_at=1000.0))
    waiting = decide.keep_images(seen, ALL, now=1129)
    assert (waiting.changes, waiting.look_again_at) == ((), 1130)
    seen = after(seen, decide.keep_images(seen, ALL, now=1130))
    assert next(seen.all(ClusterImage)).keepers == ("a", "b", "c", "d")
    seen = after(seen, decide.confirm_image(seen, OLD, "d", has_it=True))
    (image,) = after(seen, decide.keep_images(seen, ALL, now=1131)).all(ClusterImage)
    assert image.keepers == image.holders == ("a", "b", "d")


@pytest.mark.parametrize(("state", "count", "keepers"), [("READY", 30, 12), ("READY", 4, 4), ("DOWN", 30, 4)])
def test_an_image_that_nobody_can_get_does_not_take_up_the_cluster(state: str, count: int, keepers: int) -> None:
    ids = [f"n{n}" for n in range(count)]
    image = replace(KEPT, keepers=("n0",), holders=("n0",))
    seen = Snapshot.of(*map(a_node, ids[1:]), a_node("n0", state=NodeState[state]), image)
    while (plan := decide.keep_images(seen, ids, now=1000)).changes:
        seen = after(seen, plan)
    assert (len(next(seen.all(ClusterImage)).keepers), plan.look_again_at) == (keepers, None)


def test_what_a_tag_meant_before_stays_while_a_rollback_needs_it() -> None:
    service = replace(a_service(image=f"app:1@{NEW}"), previous_spec=a_service_spec(image=KEPT.id))
    for others, stays in (((service,), True), ((), False)):
        seen = Snapshot.of(*NODES, KEPT, *others)
        seen = after(seen, push(seen, NEW))
        assert after(seen, decide.keep_images(seen, ALL, now=101)).find(ClusterImage, KEPT.id) is not None
        assert (after(seen, decide.keep_images(seen, ALL, now=1000)).find(ClusterImage, KEPT.id) is not None) == stays


def test_an_image_is_not_removed_from_under_a_service() -> None:
    with pytest.raises(FailedPrecondition, match="service web needs app:1"):
        decide.remove_images(Snapshot.of(KEPT, a_service(image=f"docker.io/library/{KEPT.id}")), "app:1")
    with pytest.raises(NotFound):
        decide.remove_images(Snapshot.of(KEPT), "app:2")
    assert decide.remove_images(Snapshot.of(KEPT), "app:1").changes


def test_older_nodes_and_other_processors_keep_an_image_from_being_taken_unasked() -> None:
    seen = Snapshot.of(*NODES)
    decide.check_for_all(seen, "amd64", older={"gone"})
    with pytest.raises(FailedPrecondition, match="b runs an older version"):
        decide.check_for_all(seen, "amd64", older={"b"})
    with pytest.raises(FailedPrecondition, match="made for arm64"):
        decide.check_for_all(seen, "arm64", older=())
