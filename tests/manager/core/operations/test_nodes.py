"""Nodes that come, move and go: what their tasks, their certificates and their addresses become."""

import pytest
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.reports import TEXT_MAX
from pyswarm.manager.core.operations.cluster import update_cluster
from pyswarm.manager.core.operations.nodes import remove_node, sync_manager_addresses
from pyswarm.manager.core.orchestrator.reaper import NODE_GONE_SECONDS, reap
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.store.batch import ENTRY_BYTES_MAX, encoded
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Cluster, ManagerStatus, Node, Task
from pyswarm.proto.model.spec import ClusterSpec, RestartPolicy
from pyswarm.proto.model.states import NodeState, Reachability, RestartCondition, TaskState

NOW = 1_000_000.0
YEAR = 365 * 24 * 3600.0


def manager(name: str, addr: str) -> Node:
    return replace(a_node(name), manager_status=ManagerStatus(f"raft-{name}", addr, Reachability.REACHABLE))


def test_the_nodes_of_managers_that_moved_store_their_new_addresses():
    first, second, worker = manager("m1", "10.0.0.1:2377"), manager("m2", "10.0.0.2:2377"), a_node("w1")
    addresses = {"raft-m1": "10.0.0.1:2377", "raft-m2": "10.0.0.33:2377", "raft-unknown": "10.0.0.9:2377"}
    (change,) = sync_manager_addresses(Snapshot.of(first, second, worker, version=1), addresses).changes
    assert isinstance(change, Update)
    moved = manager("m2", "10.0.0.33:2377")
    assert (change.object.id, change.object.manager_status) == (moved.id, moved.manager_status)
    assert sync_manager_addresses(Snapshot.of(first, moved, worker, version=2), addresses).changes == ()


def test_a_raft_port_is_stored():
    snapshot = Snapshot.of(a_cluster(), manager("m1", "10.0.0.1:3377"), version=1)
    changes = sync_manager_addresses(snapshot, {"raft-m1": "10.0.0.1:3377"}, {"raft-m1": 8946}).changes
    assert [change.object.manager_status.raft_port for change in changes] == [8946]


def test_a_removed_nodes_tasks_and_certificate_go_in_the_plan_that_removes_it():  # swarm-pitfalls.md, 49
    cluster = a_cluster()
    running, ended = a_task("t1", node="n1"), a_task("t2", node="n1", slot=2, state=TaskState.COMPLETE)
    elsewhere = a_task("t3", node="n2", slot=3)
    nodes = [a_node("n1", state=NodeState.DOWN), a_node("n2")]
    before = Snapshot.of(cluster, *nodes, running, ended, elsewhere, version=1)
    after = before.with_changes(remove_node(before, "n1", force=False, now=NOW).changes, version=2)
    assert [n.id for n in after.nodes()] == ["n2"]
    assert {t.id: t.state for t in after.tasks()} == {
        "t1": TaskState.ORPHANED, "t2": TaskState.COMPLETE, "t3": TaskState.RUNNING,
    }  # fmt: skip
    assert after.cluster is not None
    # A certificate that was just issued must not be accepted on its last day either.
    assert after.cluster.blacklist["n1"] > NOW + cluster.spec.node_cert_expiry_seconds


def test_a_removed_node_stays_blacklisted_after_the_certificate_expiry_is_shortened():
    cluster = a_cluster(spec=ClusterSpec(node_cert_expiry_seconds=YEAR))
    for expiry_seconds in (3600.0, 7200.0):
        spec = ClusterSpec(node_cert_expiry_seconds=expiry_seconds)
        (change,) = update_cluster(cluster, 0, spec, fresh_key=b"", rotate_unlock_key=False, now=NOW).changes
        assert isinstance(change, Update)
        assert isinstance(change.object, Cluster)
        cluster = change.object
    snapshot = Snapshot.of(cluster, a_node("n1", state=NodeState.DOWN), version=1)
    after = snapshot.with_changes(remove_node(snapshot, "n1", force=False, now=NOW + 1).changes, version=2)
    assert after.cluster is not None
    assert after.cluster.blacklist["n1"] > NOW + YEAR


def test_large_task_reports_do_not_keep_a_node_from_being_removed():
    """All of it goes in one entry."""
    tasks = [a_task(f"t{n}", node="n1", slot=n) for n in range(1, 301)]
    reported = [replace(t, status=replace(t.status, err="\N{BOMB}" * TEXT_MAX)) for t in tasks]
    plan = remove_node(Snapshot.of(a_cluster(), a_node("n1"), *reported, version=1), "n1", force=True, now=NOW)
    assert len(encoded(plan.changes).encoded) < ENTRY_BYTES_MAX


def test_a_node_that_is_up_is_not_removed_without_force():
    snapshot = Snapshot.of(a_cluster(), a_node("n1"), version=1)
    with pytest.raises(FailedPrecondition, match="is not down"):
        remove_node(snapshot, "n1", force=False, now=NOW)
    assert remove_node(snapshot, "n1", force=True, now=NOW).changes


@pytest.mark.parametrize(
    ("state", "is_moved"),
    [
        pytest.param(NodeState.READY, False, id="it is there"),
        pytest.param(NodeState.UNKNOWN, False, id="a new leader has not heard of it yet"),  # swarm-pitfalls.md, 46
        pytest.param(NodeState.DOWN, True, id="it is down"),
        pytest.param(NodeState.DISCONNECTED, True, id="it disconnected gracefully"),
    ],
)
def test_only_a_node_that_is_known_to_be_lost_loses_its_tasks(state: NodeState, is_moved: bool):
    web = a_service("web")
    task = a_task("t1", service=web, node="n1")
    snapshot = Snapshot.of(a_cluster(), a_node("n1", state=state), a_node("n2"), web, a_revision(web), task, version=1)
    changes = reconcile(snapshot, web, now=NOW, new_id=lambda: "new").changes
    assert any(isinstance(change, Create) for change in changes) is is_moved


def test_how_long_a_node_has_been_gone_is_counted_from_when_it_went_under_any_leader():  # swarm-pitfalls.md, 59
    web = a_service("web", restart=RestartPolicy(condition=RestartCondition.NONE))
    node = a_node("n1", state=NodeState.DOWN)
    node = replace(node, status=replace(node.status, changed_at=NOW))
    lost = a_task("t1", service=web, node="n1", desired=TaskState.SHUTDOWN)
    snapshot = Snapshot.of(a_cluster(), node, web, a_revision(web), lost, version=1)
    assert reap(snapshot, "web", now=NOW + NODE_GONE_SECONDS - 1).changes == ()
    (change,) = reap(snapshot, "web", now=NOW + NODE_GONE_SECONDS + 1).changes
    assert isinstance(change, Update)
    assert isinstance(change.object, Task)
    assert change.object.state is TaskState.ORPHANED


def test_tasks_of_a_node_that_has_left_are_not_waited_for():
    """Regression: its tasks were reported as running for a day."""
    web = a_service("web", restart=RestartPolicy(condition=RestartCondition.NONE))
    node = a_node("n1", state=NodeState.DOWN)
    node = replace(node, status=replace(node.status, changed_at=NOW, has_left=True))
    lost = a_task("t1", service=web, node="n1", desired=TaskState.SHUTDOWN)
    snapshot = Snapshot.of(a_cluster(), node, web, a_revision(web), lost, version=1)
    (change,) = reap(snapshot, "web", now=NOW).changes
    assert isinstance(change, Update)
    assert isinstance(change.object, Task)
    assert change.object.state is TaskState.ORPHANED


@pytest.mark.parametrize(
    ("node", "is_for_good"),
    [
        pytest.param(a_node("n1"), False, id="a worker"),
        pytest.param(manager("n1", "10.0.0.1:2377"), True, id="a manager"),
        pytest.param(replace(a_node("n1"), promotions=1), True, id="one that was demoted"),
        pytest.param(replace(a_node("n1"), manager_certificate_since=1.0), True, id="one that joined as a manager"),
    ],
)
def test_a_removed_manager_is_rejected_whenever_it_comes_back(node: Node, is_for_good: bool):
    """By its own old state it is a member, and two such managers accept each other."""
    snapshot = Snapshot.of(a_cluster(), node, version=1)
    after = snapshot.with_changes(remove_node(snapshot, "n1", force=True, now=NOW).changes, version=2)
    assert after.cluster is not None
    assert (after.cluster.blacklist["n1"] > NOW + 1000 * YEAR) is is_for_good
