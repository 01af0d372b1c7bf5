"""Revalidating a slow decision drops what others have changed meanwhile, and nothing else."""

import pytest
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.revalidate import by_slot, first_part, still_valid
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.store.batch import CHANGES_PER_PART
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.proto.model.states import TaskState

WEB = a_service("web", replicas=3)
TASKS = {n: a_task(f"t{n}", service=WEB, slot=n, node="n1", state=TaskState.RUNNING) for n in (1, 2, 3)}
THEN = Snapshot.of(a_cluster(), a_node("n1"), WEB, a_revision(WEB), *TASKS.values())
STOPS = {n: Update(with_desired_state(task, TaskState.SHUTDOWN)) for n, task in TASKS.items()}
STARTS = {n: Create(a_task(f"new{n}", service=WEB, slot=n, version=0)) for n in (1, 2, 3)}
DECIDED = (*STOPS.values(), *STARTS.values())


def failed(task: Task) -> Update:
    return Update(replace(task, status=replace(task.status, state=TaskState.FAILED)))


def after(*changes: Change, version: int = 2, snapshot: Snapshot = THEN) -> Snapshot:
    return snapshot.with_changes(changes, version=version)


def test_the_whole_plan_is_valid_while_the_service_is_unchanged():
    assert still_valid(DECIDED, WEB.id, then=THEN, now=THEN) == DECIDED
    assert still_valid(DECIDED, WEB.id, then=THEN, now=after(Create(a_node("n2", version=0)))) == DECIDED


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(failed(TASKS[2]), id="its task has failed"),
        pytest.param(Delete("task", "t2", 1), id="its task was forgotten"),
        pytest.param(Create(a_task("other", service=WEB, slot=2, version=0)), id="it got another task"),
    ],
)
def test_a_slot_that_has_moved_is_left_out_whole(change: Create | Update | Delete):
    held = (STOPS[1], STOPS[3], STARTS[1], STARTS[3])
    assert still_valid(DECIDED, WEB.id, then=THEN, now=after(change)) == held
    touched = {change.id if isinstance(change, Delete) else change.object.id}
    assert still_valid(DECIDED, WEB.id, then=THEN, now=after(change), touched=touched) == held


def test_a_plan_with_canaries_is_dropped_when_a_slot_has_changed():
    """A slot is taken because another lost its canary with its node: unless that is written too, it is one too many."""
    web = replace(WEB, spec=replace(WEB.spec, update_config=UpdateConfig(canary=("1",))))
    then = THEN.with_changes([Update(web)], version=2)
    untouched = after(Create(a_node("n2", version=0)), snapshot=then, version=3)
    assert still_valid(DECIDED, WEB.id, then=then, now=untouched) == DECIDED
    assert still_valid(DECIDED, WEB.id, then=then, now=after(failed(TASKS[2]), snapshot=then, version=3)) == ()
    assert (
        still_valid(DECIDED[:1], WEB.id, then=then, now=after(failed(TASKS[2]), snapshot=then, version=3))
        == DECIDED[:1]
    )


def test_the_plan_is_dropped_when_the_service_has_changed_or_is_gone():
    scaled = Update(replace(WEB, spec=replace(WEB.spec, name="other")))
    assert still_valid(DECIDED, WEB.id, then=THEN, now=after(scaled)) == ()
    assert still_valid(DECIDED, WEB.id, then=THEN, now=after(Delete("service", WEB.id, 1))) == ()


def test_a_plans_own_writes_do_not_invalidate_it():
    now = after(Update(WEB), STOPS[1], STOPS[2])
    own = {(WEB.id, 2), ("t1", 2), ("t2", 2)}
    assert still_valid(tuple(STARTS.values()), WEB.id, then=THEN, now=now, own=own) == tuple(STARTS.values())
    (stopped,) = [task for task in now.tasks_of_service(WEB.id) if task.id == "t1"]
    now = after(failed(stopped), version=3, snapshot=now)
    assert still_valid(tuple(STARTS.values()), WEB.id, then=THEN, now=now, own=own) == (STARTS[2], STARTS[3])


def test_other_writes_in_the_same_entry_invalidate_the_plan():
    starts = tuple(STARTS.values())
    now = after(STOPS[1], failed(TASKS[2]))
    assert still_valid(starts, WEB.id, then=THEN, now=now, own={("t1", 2)}) == (STARTS[1], STARTS[3])
    assert still_valid(starts, WEB.id, then=THEN, now=after(Update(WEB), STOPS[1]), own={("t1", 2)}) == ()


def test_what_was_decided_about_a_slot_is_written_together():
    slots = range(1, CHANGES_PER_PART + 1)
    tasks = [a_task(f"t{n}", service=WEB, slot=n) for n in slots]
    then = Snapshot.of(WEB, *tasks)
    stops = [Update(with_desired_state(task, TaskState.SHUTDOWN)) for task in tasks]
    starts = [Create(a_task(f"new{n}", service=WEB, slot=n, version=0)) for n in slots]
    left = by_slot([Update(WEB), *stops, *starts], WEB.id, then)
    assert left[:3] == (Update(WEB), stops[0], starts[0])
    written = []
    while left:
        part = first_part(left, WEB.id, then)
        written.append([c.object.slot for c in part if isinstance(c.object, Task)])  # type: ignore[union-attr]
        left = left[len(part) :]
    assert len(written) == 3
    assert all(slots_of_part.count(slot) == 2 for slots_of_part in written for slot in slots_of_part)


def test_cleanup_of_a_removed_service_is_validated_task_by_task():
    then = after(Delete("service", WEB.id, 1))
    deletions = tuple(Delete("task", task.id, 1) for task in TASKS.values())
    now = after(failed(TASKS[3]), version=3, snapshot=then)
    assert still_valid(deletions, WEB.id, then=then, now=now) == deletions[:2]


def test_a_change_is_rebased_on_a_task_that_has_progressed():
    new = a_task("new", service=WEB, slot=4, node="n1", state=TaskState.PREPARING)
    new = replace(new, desired_state=TaskState.READY)
    then = Snapshot.of(WEB, a_revision(WEB), new)
    start = Update(with_desired_state(new, TaskState.RUNNING))
    ready = replace(new, status=replace(new.status, state=TaskState.READY))
    now = after(Update(ready), snapshot=then)
    (made,) = still_valid((start,), WEB.id, then=then, now=now)
    assert made == Update(replace(ready, desired_state=TaskState.RUNNING, version=2))
    assert still_valid((start,), WEB.id, then=then, now=after(failed(new), snapshot=then)) == ()
    orphaned = Update(replace(new, status=replace(new.status, state=TaskState.ORPHANED)))
    assert still_valid((orphaned,), WEB.id, then=then, now=now) == ()


def reported(snapshot: Snapshot, state: TaskState) -> Snapshot:
    task = snapshot.task("t1")
    change = Update(replace(task, status=replace(task.status, state=state)))
    return after(change, version=snapshot.version + 1, snapshot=snapshot)


def test_a_stop_stays_with_its_replacement_however_often_the_task_reports():
    then = now = reported(THEN, TaskState.ASSIGNED)
    changes = (Update(with_desired_state(then.task("t1"), TaskState.SHUTDOWN)), STARTS[1])
    for state in (TaskState.READY, TaskState.STARTING):
        now = reported(now, state)
        changes = still_valid(changes, WEB.id, then=then, now=now)
    assert changes == (Update(with_desired_state(now.task("t1"), TaskState.SHUTDOWN)), STARTS[1])


def test_a_replacement_is_dropped_with_the_status_that_a_report_has_overtaken():
    then = reported(THEN, TaskState.ASSIGNED)
    changes = (failed(then.task("t1")), STARTS[1], STOPS[2])
    assert still_valid(changes, WEB.id, then=then, now=reported(then, TaskState.READY)) == (STOPS[2],)
