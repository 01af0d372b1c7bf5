"""A task with networks goes only to a node that supports them, and reports what the others lack."""

from typing import Any

import pytest
from lib.specs.builders import a_network, a_node, a_revision, a_service, a_task, with_overlay
from msgspec.structs import replace

from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.states import PlacementStrategy, TaskState

NETWORKS = (a_network("plain"), a_network("secret", "10.1.0.0/20", options={"encrypted": ""}))
OLD = a_node("1-old")
LACKING = with_overlay(a_node("2-lacking"), 2, has_overlay=False, lacks="the kernel has no vxlan")
PLAIN = with_overlay(a_node("3-plain"), 3)
KEYED = with_overlay(a_node("4-keyed"), 4, public_key="a2V5")


def with_tasks(service: Service, count: int) -> list[Object]:
    tasks = [a_task(f"{service.id}{n}", service=service, slot=n, state=TaskState.PENDING) for n in range(count)]
    return [service, a_revision(service), *tasks]


def decided(places: tuple[Node, ...], *services: Service) -> list[Task]:
    snapshot = Snapshot.of(*NETWORKS, *places, *(each for service in services for each in with_tasks(service, 4)))
    changes = schedule(snapshot, snapshot.tasks(), now=1.0).changes
    return [change.object for change in changes if isinstance(change, Update) and isinstance(change.object, Task)]


@pytest.mark.parametrize(
    "way",
    [
        {},
        {"strategy": PlacementStrategy.BINPACK},
        {"preferences": ("node.labels.rack",)},
        {"constraints": ("node.id!=x",)},
    ],
)
def test_services_that_differ_in_their_networks_alone_do_not_share_their_nodes(way: dict[str, Any]):
    named = {"a": "bridge", "b": "host", "c": "plain", "d": "secret"}
    services = [a_service(id, networks=(network,), max_replicas=1, **way) for id, network in named.items()]
    tasks = decided((OLD, LACKING, PLAIN, KEYED), *services)
    found = {id: "".join(sorted(t.node_id[:1] for t in tasks if t.service_id == id)) for id in named}
    assert found == {"a": "1234", "b": "234", "c": "34", "d": "4"}


def test_what_is_refused_for_its_networks_does_not_keep_others_from_a_node():
    tasks = decided((OLD,), a_service("a", networks=("plain",)), a_service("b"))
    assert {task.service_id for task in tasks if task.node_id} == {"b"}


def test_a_task_whose_networks_no_node_supports_reports_what_each_lacks():
    task, *_ = decided((OLD, LACKING, PLAIN), a_service(networks=("secret",)))
    assert task.status.err == (
        "no suitable node (cannot encrypt (no WireGuard) on 1 node; has not reported its network support yet on 1 "
        "node; no overlay networks (the kernel has no vxlan) on 1 node)"
    )


def test_the_scheduler_learns_of_an_encrypted_network_and_of_a_node_that_can_carry_it_at_last():
    snapshot = Snapshot.of(PLAIN, replace(KEYED, number=0))
    work = PendingTasks(snapshot)
    made = [Create(each) for each in (NETWORKS[1], *with_tasks(a_service(networks=("secret",)), 1))]
    found = []
    for changes in (made, [Update(KEYED)]):
        snapshot, events = snapshot.step(changes, version=snapshot.version + 2)
        work.apply_commit(Commit(snapshot.version, events, snapshot))
        tasks = work.take(10, snapshot)
        plan = schedule(snapshot, tasks, now=1.0, table=work.table)
        work.decided(tasks, plan.changes, snapshot)
        found.append(getattr(plan.written(Task, 1), "node_id", None))
    assert found == ["", KEYED.id]
