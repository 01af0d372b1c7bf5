"""What the removal of nodes, networks, attachments and images takes with it, and what it must leave."""

import re

import pytest
from lib.managers.features import released_stack
from lib.specs.builders import a_cluster, a_network, a_node, a_revision, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.manager.core.operations.attachments import attachment_id, disconnect_standalone
from pyswarm.manager.core.operations.cluster_images import remove_images
from pyswarm.manager.core.operations.dead_nodes import NEVER_JOINED_SECONDS, remove_if_dead
from pyswarm.manager.core.operations.network_removal import plan_cleanup, prune_networks, remove_network
from pyswarm.manager.core.operations.nodes import keep_only_manager, remove_node
from pyswarm.manager.core.operations.stack_networks import check_no_implicit_detach
from pyswarm.manager.store.changes import Delete, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import STACK_LABEL, Attachment, ClusterImage, ManagerStatus, NodeDescription
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import NodeState, Role

NETWORK = a_network()
CONTAINER_ID = "c" * 64
ATTACHMENT = Attachment(
    attachment_id(CONTAINER_ID, "net"), 1, network_id="net", node_id="n1", container_id=CONTAINER_ID, name="debug"
)
DOWN = a_node(state=NodeState.DOWN)


def deleted(plan: Plan) -> list[str]:
    return [change.id for change in plan.changes if isinstance(change, Delete)]


def test_a_standalone_container_keeps_its_network_and_is_named() -> None:
    snapshot = Snapshot.of(a_node(), NETWORK, ATTACHMENT)
    with pytest.raises(FailedPrecondition, match="net has active endpoints: it is in use by container debug"):
        remove_network(snapshot, NETWORK)


@pytest.mark.parametrize(("count", "users"), [(1, "by service s00$"), (12, "by services s00, .*s09 and 2 more$")])
def test_the_services_on_a_network_are_named_up_to_ten(count: int, users: str) -> None:
    services = [a_service(f"s{number:02}", networks=("net",)) for number in range(count)]
    with pytest.raises(FailedPrecondition) as raised:
        remove_network(Snapshot.of(NETWORK, *services), NETWORK)
    assert re.search(users, raised.value.message)


def test_a_prune_reports_only_the_networks_that_it_removes_itself() -> None:
    snapshot = Snapshot.of(NETWORK, a_network("going", "10.1.0.0/20", is_going=True))
    plan, names = prune_networks(snapshot, ["net", "going", "gone"])
    assert (deleted(plan), names, plan.why) == (["net"], ("net",), "1 network pruned")
    assert prune_networks(snapshot, ["going"]) == (Plan(), ())


def test_a_standalone_containers_attachment_stays_as_long_as_its_node() -> None:
    assert plan_cleanup(Snapshot.of(a_node(), NETWORK, ATTACHMENT)) == (Plan(), ())
    assert deleted(plan_cleanup(Snapshot.of(NETWORK, ATTACHMENT))[0]) == [ATTACHMENT.id]


def test_a_tasks_attachment_stays_as_long_as_the_task() -> None:
    service = a_service()
    task, attachment = a_task(service=service, node="n1"), replace(ATTACHMENT, container_id="t1")
    assert plan_cleanup(Snapshot.of(a_node(), service, a_revision(service), task, attachment)) == (Plan(), (task,))
    assert deleted(plan_cleanup(Snapshot.of(a_node(), attachment))[0]) == [attachment.id]


def test_a_node_disconnects_only_its_own_containers() -> None:
    snapshot = Snapshot.of(NETWORK, ATTACHMENT)
    for node_id in ("n1", None):
        assert deleted(disconnect_standalone(snapshot, NETWORK, CONTAINER_ID, node_id=node_id)) == [ATTACHMENT.id]
    for container_id, node_id in ((CONTAINER_ID, "n2"), ("other", "n1")):
        with pytest.raises(FailedPrecondition, match="is not connected"):
            disconnect_standalone(snapshot, NETWORK, container_id, node_id=node_id)


def test_a_client_that_knows_no_networks_cannot_take_a_stacks_service_off_them() -> None:
    labels = {STACK_LABEL: "shop"}
    snapshot = Snapshot.of(NETWORK, a_service(networks=("net",), labels=labels), a_service("alone", labels=labels))
    with pytest.raises(FailedPrecondition, match="take service web off all networks"):
        check_no_implicit_detach(snapshot, "shop", [a_service_spec("web")])

    check_no_implicit_detach(snapshot, "other", [a_service_spec("web")])
    check_no_implicit_detach(
        snapshot, "shop", [a_service_spec("web", networks=("net",)), a_service_spec("alone"), a_service_spec("new")]
    )


def test_a_new_cluster_from_one_manager_removes_the_other_managers_and_no_worker() -> None:
    demoted = replace(a_node("demoted"), role=Role.MANAGER)
    nodes = (a_node("m1", role=Role.MANAGER), a_node("m2", role=Role.MANAGER), demoted, a_node("w1"))
    plan = keep_only_manager(Snapshot.of(a_cluster(), *nodes), "m1", ManagerStatus("new"), now=1)
    assert sorted(deleted(plan)) == ["demoted", "m2"]


def test_an_unknown_node_is_not_found() -> None:
    snapshot = Snapshot.of(a_cluster(), a_node("m1", role=Role.MANAGER))
    with pytest.raises(NotFound):
        keep_only_manager(snapshot, "gone", ManagerStatus("new"), now=1)
    with pytest.raises(NotFound):
        remove_node(snapshot, "gone", force=True, now=1)
    assert remove_if_dead(snapshot, "gone", voters=(), leader_since=0, now=1e9) == Plan()


def test_a_down_node_that_is_being_promoted_is_not_removed_automatically() -> None:
    cluster = a_cluster(spec=ClusterSpec(remove_down_nodes_after_seconds=60))
    promoted = replace(DOWN, spec=replace(DOWN.spec, role=Role.MANAGER))
    assert deleted(remove_if_dead(Snapshot.of(cluster, promoted), "n1", voters=(), leader_since=0, now=1e9)) == []


def test_a_node_that_has_reported_its_version_has_joined() -> None:
    snapshot = Snapshot.of(a_cluster(), replace(DOWN, description=NodeDescription(engine_version="0.6.0")))
    assert deleted(remove_if_dead(snapshot, "n1", voters=(), leader_since=0, now=NEVER_JOINED_SECONDS)) == []


def test_image_rm_takes_an_image_that_only_a_rollback_needs_but_none_that_the_caller_cannot_see() -> None:
    images = [
        ClusterImage(f"app:1@{digest}", 1, name="app:1", digest=digest)
        for digest in ("sha256:" + "a" * 64, "sha256:" + "b" * 64)
    ]
    snapshot = Snapshot.of(*images, *released_stack("app", [a_service_spec(image=images[0].id)], []))
    assert sorted(deleted(remove_images(snapshot, "app:1"))) == [image.id for image in images]
    assert deleted(remove_images(snapshot, "app:1", images[:1])) == [images[0].id]
