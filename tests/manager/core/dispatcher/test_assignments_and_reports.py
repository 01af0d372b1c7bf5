"""The assignments that a node is sent, and the status reports that it may make."""

import msgspec
import pytest
from lib.managers.migration import with_locations
from lib.specs.builders import a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.assignments import (
    Assignments,
    Dependency,
    affects_assignments,
    assignments_of,
    difference,
    replaces_in_place,
)
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.store.changes import Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.objects import Config, ContainerStatus, Listeners, Secret, Service, TaskStatus, VolumeHome
from pyswarm.proto.model.spec import (
    ConfigReference,
    ConfigSpec,
    ContainerSpec,
    FileTarget,
    Mount,
    SecretReference,
    SecretSpec,
)
from pyswarm.proto.model.states import MountType, TaskState

WEB = a_service("web")


def snapshot_with(*tasks: object) -> Snapshot:
    return Snapshot.of(WEB, a_revision(WEB), *tasks, version=1)  # type: ignore[arg-type]


def test_a_node_is_sent_its_own_tasks_once_they_are_assigned():
    tasks = [
        a_task("mine", service=WEB, node="n1", state=TaskState.ASSIGNED),
        a_task("early", service=WEB, slot=2, state=TaskState.PENDING),
        a_task("theirs", service=WEB, slot=3, node="n2"),
    ]
    assert set(assignments_of(snapshot_with(*tasks), "n1").tasks) == {"mine"}


def test_only_manager_decisions_change_the_assignment_diff():
    old = assignments_of(snapshot_with(a_task("t", service=WEB, node="n1", state=TaskState.ASSIGNED)), "n1")
    reported = assignments_of(snapshot_with(a_task("t", service=WEB, node="n1", state=TaskState.RUNNING)), "n1")
    stopped = assignments_of(snapshot_with(a_task("t", service=WEB, node="n1", desired=TaskState.SHUTDOWN)), "n1")
    assert not difference(old, reported).update
    assert [a.task.id for a in difference(old, stopped).update] == ["t"]
    assert difference(old, Assignments()).remove == ("t",)


def with_files(id: str = "web") -> Service:
    container = ContainerSpec(
        image="r/web:1",
        secrets=(SecretReference("s1", "key"),),
        configs=(ConfigReference("c1", "site"),),
    )
    return a_service(id, container=container)


def snapshot_with_files(*tasks: object, service: Service) -> Snapshot:
    payloads = [
        Secret(id="s1", version=1, spec=SecretSpec("key", {}, b"K")),
        Secret(id="s2", version=1, spec=SecretSpec("other", {}, b"O")),
        Config(id="c1", version=1, spec=ConfigSpec("site", {}, b"S")),
    ]
    return Snapshot.of(service, a_revision(service), *payloads, *tasks, version=1)  # type: ignore[arg-type]


def test_a_node_gets_the_secrets_and_configs_its_own_tasks_need_and_no_others():
    web = with_files()
    sent = assignments_of(snapshot_with_files(a_task("t", service=web, node="n1"), service=web), "n1")
    assert sorted(sent.needs) == [("payload", "c1"), ("payload", "s1")]
    elsewhere = assignments_of(snapshot_with_files(a_task("t", service=web, node="n2"), service=web), "n1")
    assert elsewhere.needs == {}


def test_reusing_the_sent_assignments_does_not_change_the_result():
    web, plain = with_files(), a_service("plain")
    tasks = [a_task(f"t{n}", service=service, slot=n, node="n1") for n, service in enumerate((web, web, plain, plain))]
    before = Snapshot.of(web, plain, a_revision(web), a_revision(plain), Secret(id="s1", version=1), *tasks, version=1)
    sent = assignments_of(before, "n1")
    stopped = [Update(replace(tasks[n], desired_state=TaskState.SHUTDOWN)) for n in (0, 2)]
    after = before.with_changes([*stopped, Delete("secret", "s1")], version=2)
    again = assignments_of(after, "n1", sent=sent)
    assert again == assignments_of(after, "n1")
    assert again.tasks["t3"] is sent.tasks["t3"]
    assert assignments_of(after.with_changes([Delete("task", "t3")], version=3), "n1", sent=again).tasks.keys() == {
        "t0",
        "t1",
        "t2",
    }


def test_dependencies_that_a_node_no_longer_needs_are_withdrawn():
    web = with_files()
    old = assignments_of(snapshot_with_files(a_task("t", service=web, node="n1"), service=web), "n1")
    dead = a_task("t", service=web, node="n1", state=TaskState.FAILED, desired=TaskState.SHUTDOWN)
    new = assignments_of(snapshot_with_files(dead, service=web), "n1")
    changed = difference(old, new)
    assert (changed.needs, changed.remove_needs) == ((), (("payload", "c1"), ("payload", "s1")))
    assert [need.id for need in difference(new, old).needs] == ["c1", "s1"]


def test_a_dependency_is_sent_again_when_its_version_changes():
    def assignments_at(version: int) -> Assignments:
        return Assignments(needs={("payload", "s1"): Dependency("payload", "s1", Secret(id="s1"), version)})

    assert not difference(assignments_at(1), assignments_at(1))
    assert [need.version for need in difference(assignments_at(1), assignments_at(2)).needs] == [2]


def one(plan):
    (change,) = plan.changes
    assert isinstance(change, Update)
    return change.object


def test_the_furthest_of_several_reports_counts_and_is_stamped_by_the_manager():
    task = a_task("t", service=WEB, node="n1", state=TaskState.ASSIGNED)
    reports = [
        Report("n1", "t", TaskStatus(state=state, timestamp=5.0))
        for state in (TaskState.ACCEPTED, TaskState.RUNNING, TaskState.PREPARING)
    ]
    after = one(fold(snapshot_with(task), reports, now=99.0))
    assert after.status.state is TaskState.RUNNING
    assert after.status.timestamp == 99.0


@pytest.mark.parametrize(
    ("running", "has_served"),
    [
        (TaskStatus(TaskState.RUNNING, is_checked=True), True),
        (TaskStatus(TaskState.RUNNING, listeners=Listeners((80,))), True),
        (TaskStatus(TaskState.RUNNING, listeners=Listeners(loopback_ports=(80,))), False),
    ],
)
def test_a_failed_task_remembers_whether_it_has_served(running, has_served):
    task = replace(a_task("t", service=WEB, node="n1"), status=running)
    after = one(fold(snapshot_with(task), [Report("n1", "t", TaskStatus(TaskState.FAILED))], now=99.0))
    assert after.status.has_served is has_served


def test_the_last_report_of_one_state_counts():
    """A node that lost its session reports again in the next one, while the first report waits to be written."""
    task = a_task("t", service=WEB, node="n1", state=TaskState.STARTING)
    reports = [Report("n1", "t", TaskStatus(state=TaskState.STARTING, err=err)) for err in ("unwell", "")]
    assert (
        one(fold(snapshot_with(replace(task, status=replace(task.status, err="unwell"))), reports, now=1.0)).status.err
        == ""
    )


@pytest.mark.parametrize(
    ("report", "why"),
    [
        (Report("n2", "t", TaskStatus(state=TaskState.RUNNING)), "another node's"),
        (Report("n1", "t", TaskStatus(state=TaskState.ACCEPTED)), "a step back"),
        (Report("n1", "t", TaskStatus(state=TaskState.ORPHANED)), "the agent may not set this state"),
        (Report("n1", "gone", TaskStatus(state=TaskState.RUNNING)), "of no task"),
        (Report("n1", "t", TaskStatus(state=TaskState.STARTING)), "nothing new"),
    ],
)
def test_reports_that_change_nothing(report, why):
    task = a_task("t", service=WEB, node="n1", state=TaskState.STARTING)
    task = replace(task, status=replace(task.status, err="", message=""))
    assert fold(snapshot_with(task), [report], now=1.0).changes == (), why


def test_a_nodes_task_report_is_truncated():
    """Managers rewrite it with each change of the task, so one too large for a Raft entry would bring down every
    leader.
    """
    task = a_task("t", service=WEB, node="n1", state=TaskState.STARTING)
    long = "x" * 1_000_000
    status = TaskStatus(state=TaskState.FAILED, message=long, err=long, container_status=ContainerStatus(long))
    (change,) = fold(snapshot_with(task), [Report("n1", "t", status)], now=1.0).changes
    assert isinstance(change, Update)
    kept = change.object.status
    assert kept.err == long[: len(kept.err)] != ""
    assert len(msgspec.msgpack.encode(change)) < 5_000
    assert fold(snapshot_with(change.object), [Report("n1", "t", status)], now=2.0).changes == ()


def test_a_terminal_task_status_is_final():
    task = a_task("t", service=WEB, node="n1", state=TaskState.FAILED)
    late = [
        Report("n1", "t", TaskStatus(state=TaskState.SHUTDOWN)),
        Report("n1", "t", TaskStatus(state=TaskState.RUNNING)),
    ]
    assert fold(snapshot_with(task), late, now=1.0).changes == ()


@pytest.mark.parametrize(
    ("changes", "is_affected"),
    [
        pytest.param({"state": TaskState.PREPARING}, False, id="how far a task has come is the node's own report"),
        pytest.param({"state": TaskState.RUNNING}, False, id="that it runs, too"),
        pytest.param({"state": TaskState.FAILED}, True, id="a dead task needs its secrets no longer"),
        pytest.param({"desired": TaskState.SHUTDOWN}, True, id="it shall stop"),
    ],
)
def test_only_a_managers_decision_affects_assignments(changes: dict[str, TaskState], is_affected: bool):
    old = a_task("t1", state=TaskState.ASSIGNED, node="n1")
    new = a_task("t1", **({"state": TaskState.ASSIGNED} | changes), node="n1", version=2)  # type: ignore[arg-type]
    assert affects_assignments(Event("update", "task", new, old)) is is_affected


def test_a_task_arriving_on_or_leaving_a_node_affects_assignments():
    waiting = a_task("t1", state=TaskState.PENDING, node="")
    placed = a_task("t1", state=TaskState.ASSIGNED, node="n1", version=2)
    assert affects_assignments(Event("update", "task", placed, waiting))
    assert affects_assignments(Event("create", "task", placed, None))
    assert affects_assignments(Event("delete", "task", placed, placed))


def test_an_in_place_file_replacement_is_sent_and_other_service_changes_are_not():
    file = FileTarget("key", in_place=True)
    old = a_service("web", container=ContainerSpec("web:1", secrets=(SecretReference("s1", "key", file),)))
    container = ContainerSpec("web:1", secrets=(SecretReference("s2", "key.2", file),))
    new = a_service("web", container=container, spec_version=2, version=2)
    scaled = replace(old, spec=replace(old.spec, labels={"a": "b"}), version=2)
    assert replaces_in_place(Event("update", "service", new, old))
    assert not replaces_in_place(Event("update", "service", scaled, old))
    task = a_task("t", service=old, node="n1")
    first, second = (Secret(id=id, version=1, spec=SecretSpec(id, {}, b"K")) for id in ("s1", "s2"))
    sent = assignments_of(Snapshot.of(old, a_revision(old), task, first, second, version=1), "n1")
    now = assignments_of(Snapshot.of(new, a_revision(old), a_revision(new), task, first, second, version=2), "n1")
    changed = difference(sent, now)
    (assigned,) = changed.update
    assert (assigned.task, assigned.in_place) == (task, ("s2",))
    assert ([need.id for need in changed.needs], changed.remove_needs) == (["s2"], (("payload", "s1"),))


def test_a_node_is_sent_the_volumes_that_hold_service_data():
    mounts = tuple(
        Mount(MountType.VOLUME, source, f"/{source}") for source in ("data", "of-{{.Task.Slot}}", "of-{{.Task.ID}}")
    )
    service = a_service("db", container=ContainerSpec("db:1", mounts=mounts))
    volumes = ("data", "of-{{.Task.ID}}", "of-{{.Task.Slot}}", "once")
    homes = [VolumeHome(f"{name}.{slot}", node_id=node, volumes=volumes) for name, slot, node in HOMES]
    before = with_locations(Snapshot.of(service, a_node("n1"), *homes, version=1))
    sent = assignments_of(before, "n1")
    assert {id: need.content for (_, id), need in sent.needs.items()} == {"data": "db", "of-2": "db"}
    after = before.with_changes([Delete("service", "db")], version=2)
    assert difference(sent, assignments_of(after, "n1")).remove_needs == (("volume", "data"), ("volume", "of-2"))


HOMES = (("db", 1, "n2"), ("db", 2, "n1"), ("removed", 1, "n1"))
