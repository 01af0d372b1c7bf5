"""Node conditions reach the scheduler and the store, and are shown with their remedies."""

import pytest
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_service_spec, a_task
from lib.worlds.node_conditions import GrayWorld, with_conditions
from msgspec.structs import replace

from pyswarm.manager.api.explain.events import user_events
from pyswarm.manager.api.explain.explanation import explain_node, explain_service, explain_task
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.leader.dirty import DirtySet
from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.conditions import DISK_FULL
from pyswarm.proto.model.objects import ManagerStatus, NodeStatus, TaskStatus
from pyswarm.proto.model.states import NodeState, TaskState

REMEDY = "message of DiskFull. Remedy for DiskFull."


def set_conditions(snapshot: Snapshot, node_id: str, *types: str) -> Commit:
    node = snapshot.node(node_id)
    assert node is not None
    after, events = snapshot.step([Update(with_conditions(node, *types))], version=snapshot.version + 1)
    return Commit(after.version, events, after)


def test_why_names_the_condition_and_its_remedy_for_the_node_its_tasks_and_those_that_wait() -> None:
    world = GrayWorld(2)
    world.create(a_service_spec("old"))
    world.settle()
    world.set_conditions("n1", DISK_FULL)
    service = world.create(a_service_spec("web", replicas=2, max_replicas=1))
    world.settle()
    node = world.snapshot.node("n1")
    assert node is not None
    for explanation in (
        explain_node(world.snapshot, node, ()),
        explain_task(world.snapshot, world.tasks("old")[0], ()),
        explain_task(world.snapshot, world.tasks("web")[1], ()),
        explain_service(world.snapshot, service, ()),
    ):
        assert DISK_FULL in "".join((explanation.state, *explanation.facts))
        assert sum(remedy.endswith(REMEDY) for remedy in explanation.remedies) == 1


@pytest.mark.parametrize(
    ("status", "manager_status", "commands"),
    [
        (NodeStatus(NodeState.READY), None, []),
        (NodeStatus(NodeState.DOWN), None, ["doctor", "node rm n1"]),
        (NodeStatus(NodeState.DOWN), ManagerStatus("r", "10.0.0.1:2377"), ["doctor", "node demote n1", "node rm n1"]),
        (NodeStatus(NodeState.DOWN, has_left=True), None, ["node rm n1"]),
    ],
)
def test_why_says_what_to_do_about_a_node_that_is_down(status, manager_status, commands: list[str]) -> None:
    node = replace(a_node("n1"), status=status, manager_status=manager_status)
    remedies = explain_node(Snapshot.of(node, version=1), node, ()).remedies
    assert " ".join(remedies).split("`")[1::2] == [f"pyswarm {command}" for command in commands]


def test_raising_and_clearing_a_condition_are_events() -> None:
    raised = set_conditions(Snapshot.of(a_node("n1", hostname="w1"), version=1), "n1", DISK_FULL)
    cleared = set_conditions(raised.snapshot, "n1")
    assert [
        each.attributes for commit in (raised, cleared) for each in user_events(commit.events, commit.snapshot)
    ] == [
        {
            "name": "w1",
            "condition.raised": DISK_FULL,
            "message": "message of DiskFull",
            "remedy": "Remedy for DiskFull.",
        },
        {"name": "w1", "condition.cleared": DISK_FULL},
    ]


@pytest.mark.parametrize(("node_id", "types"), [("n1", ()), ("n2", (DISK_FULL,))], ids=["cleared", "on-every-node"])
def test_the_leader_retries_a_waiting_task_when_conditions_change(node_id: str, types: tuple[str, ...]) -> None:
    service = a_service("web", is_global=True)
    task = a_task("t1", service=service, node="n1", state=TaskState.PENDING)
    nodes = (with_conditions(a_node("n1"), DISK_FULL), a_node("n2"))
    snapshot = Snapshot.of(service, a_revision(service), task, *nodes, version=1)
    waiting = PendingTasks(snapshot)

    def decide(snapshot: Snapshot) -> list[TaskState]:
        tasks = waiting.take(10, snapshot)
        changes = schedule(snapshot, tasks, now=1.0, table=waiting.table).changes
        waiting.decided(tasks, changes, snapshot)
        return [change.object.state for change in changes]  # type: ignore[union-attr]

    assert decide(snapshot) == [TaskState.PENDING]
    assert decide(snapshot) == []
    commit = set_conditions(snapshot, node_id, *types)
    waiting.apply_commit(commit)
    assert decide(commit.snapshot) == [TaskState.ASSIGNED]


def test_the_leader_reconciles_the_services_on_a_node_that_gets_a_condition() -> None:
    service = a_service("web")
    snapshot = Snapshot.of(service, a_task(service=service, node="n1"), a_node("n1"), version=1)
    dirty = DirtySet()
    dirty.mark_commit(set_conditions(snapshot, "n1", DISK_FULL))
    assert dirty.services == {service.id}


@pytest.mark.parametrize(("running_at", "stored"), [(0.0, DISK_FULL), (1.0, "")])
def test_the_cause_is_stored_for_tasks_that_never_ran(running_at: float, stored: str) -> None:
    task = replace(a_task("t1", node="n1"), status=TaskStatus(TaskState.STARTING, running_at=running_at))
    snapshot = Snapshot.of(a_cluster(), task, version=1)
    report = Report("n1", "t1", TaskStatus(TaskState.FAILED, node_condition=DISK_FULL))
    (change,) = fold(snapshot, [report], now=2.0).changes
    assert change.object.status.node_condition == stored  # type: ignore[union-attr]


def test_every_group_of_nodes_has_the_same_filters_because_clients_show_them_as_columns() -> None:
    world = GrayWorld(2)
    world.set_conditions("n1", DISK_FULL)
    service = world.create(a_service_spec("web"))
    healthy, full = explain_service(world.snapshot, service, ()).groups
    assert [verdict.filter for verdict in healthy.verdicts] == [verdict.filter for verdict in full.verdicts]
    assert [verdict.refusal for verdict in full.verdicts if verdict.refusal] == [DISK_FULL]
