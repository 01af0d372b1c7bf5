"""`why` names every reason for which a slot gets no new task, and what its tasks are waiting for."""

from typing import Any

import pytest
from lib.managers.migration import with_attempts
from lib.specs.builders import a_node, a_revision, a_service, a_service_spec, a_task
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.values.human import iso_time
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Service, Task, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import ReplicatedJob, RestartPolicy, UpdateConfig
from pyswarm.proto.model.states import Availability, RestartCondition, TaskState, UpdateState

NEVER = RestartPolicy(condition=RestartCondition.NONE)
ON_FAILURE = RestartPolicy(condition=RestartCondition.ON_FAILURE)
ONCE = RestartPolicy(max_attempts=1)


def facts(snapshot: Snapshot, name: str) -> str:
    return "\n".join(explain(snapshot, name, []).facts)


def snapshot_of(service: Service, *objects: Task | Node) -> Snapshot:
    return Snapshot.of(service, a_revision(service), *objects, version=1)


@pytest.mark.parametrize(
    ("policy", "ending", "times", "cause"),
    [
        (ONCE, "fail", 2, "--restart-max-attempts 1 is used up"),
        (ONCE, "end", 2, "--restart-max-attempts 1 is used up"),
        (replace(ONCE, window_seconds=900), "fail", 2, "--restart-max-attempts 1 within --restart-window 900s is used"),
        (NEVER, "fail", 1, "--restart-condition none"),
    ],
)
def test_the_setting_that_gave_a_slot_up_is_named(policy: RestartPolicy, ending: str, times: int, cause: str):
    world = World(nodes=1)
    world.create(a_service_spec("web", restart=policy))
    world.settle()
    for _ in range(times):
        getattr(world, ending)(*world.running("web"))
        world.settle()
    assert f"1 given up: {cause}" in facts(world.snapshot, "web")
    assert f"its slot was given up: {cause}" in facts(world.snapshot, "web.1")
    assert "`pyswarm service update --force web`" in " ".join(explain(world.snapshot, "web", []).remedies)


@pytest.mark.parametrize("policy", [NEVER, ON_FAILURE])
def test_a_step_that_has_succeeded_is_not_described_as_broken(policy: RestartPolicy):
    world = World(nodes=1)
    world.create(a_service_spec("migrate", restart=policy))
    world.settle()
    world.end(*world.running("migrate"))
    world.settle()
    explanation = explain(world.snapshot, "migrate", [])
    assert (explanation.state, explanation.remedies) == ("completed", ())
    ended_at = iso_time(world.tasks("migrate")[0].status.timestamp)
    assert explanation.facts == (f"completed since {ended_at}: it exited with status 0",)
    assert explain(world.snapshot, "migrate.1", []).remedies == ()


def test_a_task_that_was_lost_with_its_node_and_is_not_restarted_is_explained():
    world = World(nodes=2)
    world.create(a_service_spec("web", restart=NEVER))
    world.settle()
    world.kill(world.running("web")[0].node_id)
    world.settle()
    assert "1 given up: --restart-condition none: task " in facts(world.snapshot, "web")
    assert " is down" in facts(world.snapshot, "web")


def dead(id: str = "t1", **of_task: Any) -> Task:
    return a_task(id, state=TaskState.FAILED, desired=TaskState.SHUTDOWN, since=100, err="exit 1", **of_task)


def test_a_job_shows_when_it_retries_and_when_it_has_given_up():
    job = a_service("web", job=ReplicatedJob(1, 1), restart=replace(ONCE, delay_seconds=20))
    assert "1 without a task: the next attempt is made at 1970-01-01T00:02:00Z" in facts(
        snapshot_of(job, dead()), "web"
    )
    assert "1 given up: --restart-max-attempts 1 is used up" in facts(
        snapshot_of(job, *with_attempts(job, [dead(), dead("t2")])), "web"
    )


def test_a_global_slot_on_a_paused_node_is_explained():
    node = a_node("n1", availability=Availability.PAUSE)
    snapshot = snapshot_of(a_service("web", is_global=True), node, dead(slot=0, node="n1"))
    assert "1 without a task: its node n1 has availability pause" in facts(snapshot, "web")


def test_a_slot_that_a_paused_update_would_fill_is_explained():
    service = replace(a_service("web", spec_version=2), update_status=UpdateStatus(UpdateState.PAUSED))
    assert "the update that would replace its task is paused" in facts(snapshot_of(service, dead()), "web")


def test_a_pull_is_shown_for_the_task_its_service_and_its_node():
    task = a_task("t1", node="n1", state=TaskState.PREPARING)
    pull = ReasonCode.PULLING.of(image="web:1", current=120, total=260, unit="MB", source="")
    task = replace(task, status=replace(task.status, message=f"preparing: {pull}", reason=pull))
    snapshot = snapshot_of(a_service("web"), a_node("n1"), task)
    assert (
        explain(snapshot, "web.1", []).state == "preparing on n1 (desired state: running): pulling web:1: 120 of 260 MB"
    )
    assert "1 preparing: pulling web:1: 120 of 260 MB" in facts(snapshot, "web")
    assert "web.1: pulling web:1: 120 of 260 MB" in facts(snapshot, "n1")


def test_the_pause_between_batches_of_an_update_is_shown():
    service = a_service("web", replicas=2, spec_version=2, update=UpdateConfig(delay_seconds=30))
    service = replace(service, update_status=UpdateStatus(UpdateState.UPDATING))
    snapshot = snapshot_of(service, a_task("t1", spec_version=2), a_task("t2", slot=2))
    assert "the update is waiting 30 s between batches (update delay)" in facts(snapshot, "web")
