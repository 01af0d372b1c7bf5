"""Nodes that drain themselves, and nodes that stay down."""

from typing import Any

import pytest
from lib.specs.builders import a_cluster, a_location, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.operations.dead_nodes import NEVER_JOINED_SECONDS, remove_if_dead
from pyswarm.manager.core.orchestrator.moves.drain import drain_deadline, request_drain, tasks_left_on
from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import Node, NodeDescription, Service
from pyswarm.proto.model.spec import ClusterSpec, Mount
from pyswarm.proto.model.states import Availability, MountType, NodeState, Role, TaskState, VolumePolicy

DOWN = a_node(state=NodeState.DOWN)
LOCATION = a_location("data")


def fate(*objects: Any, after: float = 60.0, now: float = 60.0, since: float = 0.0, voters: Any = ()) -> Plan:
    cluster = replace(a_cluster(spec=ClusterSpec(remove_down_nodes_after_seconds=after)), format=FORMAT)
    return remove_if_dead(Snapshot.of(cluster, *objects, version=1), "n1", voters=voters, leader_since=since, now=now)


def is_removed(plan: Plan) -> bool:
    return any(isinstance(change, Delete) and change.kind == "node" for change in plan.changes)


def changed(plan: Plan) -> Node:
    (change,) = plan.changes
    assert isinstance(change, Update)
    assert isinstance(change.object, Node)
    return change.object


def database(policy: VolumePolicy = VolumePolicy.WAIT) -> Service:
    service = a_service("db")
    template = service.spec.task_template
    container = replace(template.container_spec, mounts=(Mount(MountType.VOLUME, source="data", target="/data"),))
    spec = replace(service.spec, task_template=replace(template, container_spec=container), volume_policy=policy)
    return replace(service, spec=spec)


def test_a_worker_is_removed_when_it_has_been_down_for_the_time_and_only_if_asked() -> None:
    assert is_removed(fate(DOWN))
    assert not fate(DOWN, now=59.0).changes
    assert not fate(DOWN, after=0.0, now=1e9).changes
    assert not fate(a_node(), now=1e9).changes


def test_time_before_this_leader_was_reachable_does_not_count() -> None:
    assert not fate(DOWN, now=10_000.0, since=9_990.0).changes


def test_a_manager_stays_and_its_status_records_that_once() -> None:
    kept = changed(fate(a_node(state=NodeState.DOWN, role=Role.MANAGER)))
    assert kept.status.message.endswith("not removed: it is a manager")
    assert not fate(kept).changes
    assert changed(fate(kept, after=0.0)).status.message == DOWN.status.message
    assert not is_removed(fate(DOWN, voters={"n1"}))


def test_a_node_stays_as_long_as_a_service_would_wait_for_its_data() -> None:
    kept = changed(fate(DOWN, database(), a_revision(database()), LOCATION))
    assert kept.status.message.endswith("it has data of service db")
    assert is_removed(fate(DOWN, database(VolumePolicy.EMPTY), a_revision(database()), LOCATION))
    assert is_removed(fate(DOWN, LOCATION))


def test_a_node_that_never_had_a_session_is_removed_after_its_join_times_out() -> None:
    admitted = replace(DOWN, description=NodeDescription(hostname="w1"))
    assert not fate(admitted, after=0.0, now=NEVER_JOINED_SECONDS - 1).changes
    assert is_removed(fate(admitted, after=0.0, now=NEVER_JOINED_SECONDS))
    assert not fate(admitted, after=0.0, now=NEVER_JOINED_SECONDS, voters={"n1"}).changes


def test_a_repeated_drain_can_only_shorten_the_deadline() -> None:
    def asked(node: Node, seconds: float | None, now: float) -> Plan:
        return request_drain(Snapshot.of(node, version=1), "n1", seconds=seconds, now=now)

    drained = changed(asked(a_node(), 60.0, 100.0))
    assert (drained.spec.availability, drain_deadline(drained)) == (Availability.DRAIN, 160.0)
    assert not any(asked(drained, seconds, 110.0).changes for seconds in (None, 49.9, 500.0))
    assert drain_deadline(changed(asked(drained, 5.0, 110.0))) == 115.0
    with pytest.raises(NotFound):
        asked(a_node("other"), None, 0.0)


def test_a_stopping_task_counts_as_left_until_it_has_stopped() -> None:
    stopping = a_task("t1", node="n1", desired=TaskState.SHUTDOWN)
    stopped = a_task("t2", node="n1", desired=TaskState.SHUTDOWN, state=TaskState.SHUTDOWN)
    assert tasks_left_on(Snapshot.of(stopping, stopped, version=1), "n1") == 1
