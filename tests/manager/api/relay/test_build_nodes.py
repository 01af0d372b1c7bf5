"""Which node builds an image for a client."""

from typing import Any

import pytest
from lib.specs.builders import GIB, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import REMOTE_BUILDS
from pyswarm.manager.api.relay.build_nodes import choose_build_node
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.conditions import DISK_FULL, NodeCondition
from pyswarm.proto.model.objects import ClusterImage, Node
from pyswarm.proto.model.resources import Platform
from pyswarm.proto.model.states import Availability, NodeState, Role


def described(node: Node, **fields: Any) -> Node:
    return replace(node, description=replace(node.description, **{"features": (REMOTE_BUILDS,), **fields}))


MANAGER, WORKER = described(a_node("m1", role=Role.MANAGER)), described(a_node("w1"))
ARM_WORKER = described(a_node("arm"), platform=Platform("aarch64", "linux"))


def built_on(node: Node, *, at: float = 1.0) -> ClusterImage:
    return ClusterImage(f"shop_web@{at}", stack="shop", built_on=node.id, pushed_at=at, architecture="amd64")


def chosen(*objects: Any, **options: Any) -> str:
    return choose_build_node(Snapshot.of(*objects), stack="shop", **options).id


def test_a_worker_is_preferred_unless_a_manager_has_the_stacks_cache() -> None:
    assert chosen(MANAGER, WORKER) == "w1"
    assert chosen(MANAGER, WORKER, built_on(WORKER), built_on(MANAGER, at=2.0)) == "m1"
    assert chosen(MANAGER, WORKER, replace(built_on(MANAGER), stack="bank")) == "w1"


def test_the_node_with_the_cache_is_kept_while_it_reconnects_to_a_new_leader() -> None:
    reconnecting = described(a_node("w2", state=NodeState.UNKNOWN))
    assert chosen(WORKER, reconnecting, built_on(reconnecting)) == "w2"


def test_a_node_with_a_full_disk_or_reserved_memory_is_avoided() -> None:
    full = replace(WORKER, status=replace(WORKER.status, conditions=(NodeCondition(DISK_FULL),)))
    assert chosen(MANAGER, full, built_on(full)) == "m1"
    service = a_service(reserve_memory_bytes=7 * GIB)
    busy = (WORKER, service, a_revision(service), a_task(service=service, node=WORKER))
    assert chosen(MANAGER, *busy) == "w1"
    assert chosen(MANAGER, *busy, memory_bytes=2 * GIB) == "m1"
    assert chosen(*busy, memory_bytes=2 * GIB) == "w1"


def test_the_architecture_is_the_requested_one_or_stays_the_same() -> None:
    assert chosen(MANAGER, WORKER, ARM_WORKER, architecture="arm64") == "arm"
    assert chosen(MANAGER, ARM_WORKER, built_on(WORKER)) == "m1"


@pytest.mark.parametrize(
    ("node", "options", "cause"),
    [
        (described(a_node(state=NodeState.DOWN)), {}, "down"),
        (described(a_node(availability=Availability.PAUSE)), {}, "paused or drained"),
        (described(a_node(), runtime="docker"), {}, "uses Docker Engine"),
        (a_node(), {}, "has not reported its features"),
        (WORKER, {"architecture": "arm64"}, "is not arm64"),
        (WORKER, {"not_serving": {"w1"}}, "does not serve images"),
    ],
)
def test_the_refusal_says_why_no_node_can_build(node: Node, options: dict[str, Any], cause: str) -> None:
    with pytest.raises(FailedPrecondition, match=f"no node can build or load images: {cause}"):
        chosen(node, **options)


def test_a_node_that_lacks_disk_space_builds_only_if_no_other_can() -> None:
    short = replace(WORKER, status=replace(WORKER.status, conditions=(NodeCondition("DiskLow"),)))
    assert chosen(MANAGER, short, built_on(WORKER)) == chosen(MANAGER, WORKER, full_node_id="w1") == "m1"
    assert chosen(short) == chosen(WORKER, full_node_id="w1") == "w1"


def test_an_idle_node_is_preferred_to_one_that_builds_for_another_stack() -> None:
    cluster = (MANAGER, WORKER, built_on(WORKER))
    assert chosen(*cluster, builds=[("w1", "blog")]) == "m1"
    assert chosen(*cluster, builds=[("w1", "shop")]) == "w1"
    assert chosen(*cluster, builds=[("w1", "blog"), ("m1", "bank")]) == "w1"
    assert chosen(*cluster, builds=[("m1", "shop")]) == "m1"
    assert chosen(WORKER, ARM_WORKER, built_on(WORKER), builds=[("w1", "blog")]) == "w1"


def test_a_build_in_a_user_namespace_needs_a_node_that_has_them() -> None:
    able = described(MANAGER, features=(REMOTE_BUILDS, "user-namespaces"))
    assert chosen(able, WORKER, needs_user_namespace=True, builds=[("m1", "blog")]) == "m1"
    with pytest.raises(FailedPrecondition, match="cannot run user namespaces"):
        chosen(WORKER, needs_user_namespace=True)
