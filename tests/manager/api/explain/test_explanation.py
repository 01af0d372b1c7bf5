"""What `pyswarm why` reports for tasks, services and nodes: verdicts by group of nodes, causes, remedies."""

from datetime import UTC, datetime

import pytest
from lib.specs.builders import GIB, a_node, a_port, a_revision, a_service, a_service_spec, a_task
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.cli.view.services.why import explanation_text
from pyswarm.manager.api.control.explain import explain, explanation_message
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.api.explain.verdicts import node_groups, remedies
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.objects import ContainerStatus, CronStatus
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import CronSchedule, ReplicatedJob, RestartPolicy
from pyswarm.proto.model.states import Availability, NodeState, TaskState, UpdateState


def cluster() -> Snapshot:
    web = a_service("web", constraints=("node.labels.zone==a",), reserve_memory_bytes=6 * GIB, max_replicas=1)
    task = a_task("t1", service=web, slot=1, state=TaskState.PENDING)
    small = a_node("small", labels={"zone": "a"}, memory_bytes=2 * GIB)
    paused = a_node("paused", labels={"zone": "a"}, availability=Availability.PAUSE)
    down = a_node("down", labels={"zone": "a"}, state=NodeState.DOWN)
    return Snapshot.of(web, a_revision(web), task, small, paused, down, a_node("n1"), a_node("n2"), version=7)


def test_nodes_with_the_same_verdicts_are_one_group_and_the_nearest_come_first():
    snapshot = cluster()
    groups = node_groups(snapshot, snapshot.revision("web.1"))  # type: ignore[arg-type]
    refusals = {g.nodes: {v.filter: v.refusal for v in g.verdicts if v.refusal} for g in groups}
    assert refusals == {
        ("n1", "n2"): {"constraints": "node.labels.zone==a"},
        ("down",): {"ready": "down"},
        ("paused",): {"ready": "pause"},
        ("small",): {"resources": "too little memory"},
    }
    assert groups[0].nodes == ("n1", "n2")


def test_remedies_are_commands_that_help():
    snapshot = cluster()
    revision = snapshot.revision("web.1")
    assert revision is not None
    advice = " ".join(remedies(snapshot, revision, node_groups(snapshot, revision)))
    assert "`pyswarm node update --label-add zone=a n1`" in advice
    assert "`pyswarm node update --availability active paused`" in advice
    assert "Bring node down back" in advice
    assert "Free up resources on small" in advice


def test_the_groups_agree_with_what_the_scheduler_decides():
    snapshot = cluster()
    assert all(group.refusals for group in node_groups(snapshot, snapshot.revision("web.1")))  # type: ignore[arg-type]
    assert all(c.object.state is TaskState.PENDING for c in schedule(snapshot, snapshot.tasks(), now=1.0).changes)  # type: ignore[union-attr]


def test_a_task_whose_image_is_missing_shows_when_the_next_attempt_is_made():
    world = World(nodes=1)
    spec = a_service_spec("web", image="missing:1")
    world.missing.add("missing:1")
    world.create(spec)
    while not any(t.state is TaskState.REJECTED for t in world.tasks("web")):
        world.round()
    world.round()
    (task,) = world.tasks("web")
    facts = explain(world.snapshot, task.id, []).facts
    due = datetime.fromtimestamp(task.status.timestamp + 5, UTC)
    assert f"the next attempt is made at {due:%Y-%m-%dT%H:%M:%SZ}" in facts


def test_a_nodes_name_is_not_taken_for_the_beginning_of_tasks_ids():
    web = a_service("web")
    tasks = [a_task(f"w1{n}", service=web, slot=n) for n in (1, 2)]
    snapshot = Snapshot.of(web, a_revision(web), *tasks, a_node("n1", hostname="w1"), version=1)
    assert explain(snapshot, "w1", []).kind == "node"
    assert explain(snapshot, "w11", []).kind == "task"
    with pytest.raises(InvalidArgument, match=r"prefix: w\nGive one of: web\.1\.w11, web\.2\.w12"):
        explain(snapshot, "w", [])


def test_a_cluster_without_nodes_asks_for_one():
    web = a_service("web")
    snapshot = Snapshot.of(web, a_revision(web), version=1)
    assert "Join a node" in remedies(snapshot, a_revision(web), node_groups(snapshot, a_revision(web)))[0]


def test_a_port_conflict_and_a_full_node_are_reported():
    web = a_service("web", ports=(a_port(8080),), max_replicas=1)
    snapshot = Snapshot.of(web, a_revision(web), a_task("t1", service=web, node="n1"), a_node("n1"), version=1)
    (group,) = node_groups(snapshot, a_revision(web))
    assert {v.filter: v.refusal for v in group.verdicts if v.refusal} == {
        "host port": "8080/tcp is taken",
        "max replicas": "has 1 already",
    }


class RecordingWorld(World):
    """A world whose commits are remembered, as a manager's store does."""

    def __init__(self, nodes: int = 3) -> None:
        self.commits: list[tuple[int, tuple]] = []  # type: ignore[type-arg]
        super().__init__(nodes)

    def apply(self, changes):  # type: ignore[no-untyped-def]
        before = self.snapshot
        changed = super().apply(changes)
        if changed:
            _, events = before.step(list(changes), version=self.snapshot.version)
            self.commits.append((self.snapshot.version, events))
        return changed

    def why(self, name: str) -> Explanation:
        return explain(self.snapshot, name, self.commits)


def test_a_moved_task_names_the_node_that_was_lost_and_the_index_where():
    world = RecordingWorld()
    world.create(a_service_spec(replicas=3))
    world.settle()
    victim = next(t for t in world.tasks("web") if t.node_id == "n2")
    world.kill("n2")
    lost_at = world.snapshot.version
    world.settle()
    replacement = next(t for t in world.running("web") if t.slot == victim.slot)
    explanation = world.why(replacement.id)
    assert f"created because: node n2 is down (index {lost_at})" in explanation.facts
    old = world.why(victim.id)
    assert any(f"node n2 is down (index {lost_at})" in step.cause for step in old.steps)
    states = [step.what for step in explanation.steps]
    assert states[0].startswith("created")
    assert any(what.startswith("assigned to node") for what in states)
    assert states[-1] == "running"
    assert [step.index for step in explanation.steps] == sorted(step.index for step in explanation.steps)


def test_steps_use_the_display_names_of_nodes():
    world = RecordingWorld(nodes=0)
    world.join(a_node("5psz7q", hostname="m7"))
    world.create(a_service_spec())
    world.settle()
    assert "assigned to node m7" in [step.what for step in world.why("web.1").steps]
    assert "web.1 assigned to node m7" in [step.what for step in world.why("web").steps]


def test_history_that_is_no_longer_in_memory_comes_from_the_task():
    world = RecordingWorld()
    world.create(a_service_spec(replicas=2))
    world.settle()
    world.scale("web", 1)
    world.settle()
    world.commits.clear()
    explanation = world.why("web.1")
    assert [step.what for step in explanation.steps] == ["created", "running"]
    assert "the service needs 2 replicas" in explanation.steps[0].cause


def test_a_task_that_ended_shows_how_and_where_to_read_more():
    world = RecordingWorld()
    world.create(a_service_spec(image="r/bad:1"))
    world.broken.add("r/bad:1")
    world.round()
    world.round()
    world.round()
    world.round()
    failed = next(t for t in world.tasks("web") if t.state is TaskState.FAILED)
    explanation = world.why(failed.id)
    assert "non-zero exit (1)" in explanation.state
    assert explanation.remedies == ("Read its output: `pyswarm service logs web`.",)


def test_a_service_counts_what_waits_and_what_failed_by_reason():
    snapshot = cluster()
    explanation = explain(snapshot, "web", [])
    assert explanation.state == "0 of 1 tasks run"
    assert explanation.facts == ("starting: its task is starting", "1 pending: no reason yet")
    assert explanation.remedies
    web = snapshot.service("web")
    assert web is not None
    paused = replace(web, update_status=replace(web.update_status, state=UpdateState.PAUSED, message="two failed"))
    explanation = explain(Snapshot.of(paused, a_revision(paused), version=1), "web", [])
    assert "update paused: two failed" in explanation.facts


@pytest.mark.parametrize("has_previous_spec", [True, False])
@pytest.mark.parametrize("state", [UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED])
def test_a_rollback_is_advised_only_if_there_is_a_version_to_return_to(state, has_previous_spec):
    web = cluster().service("web")
    status = replace(web.update_status, state=state)
    previous = a_service_spec("web", image="registry.lab/web:0")
    paused = replace(web, update_status=status, previous_spec=previous if has_previous_spec else None)
    remedy = explain(Snapshot.of(paused, a_revision(paused), version=1), "web", []).remedies[0]
    assert remedy.startswith("Fix it and update again")
    assert ("pyswarm service rollback web" in remedy) == has_previous_spec


def test_a_node_lists_the_waiting_tasks_that_it_refuses():
    explanation = explain(cluster(), "small", [])
    assert explanation.kind == "node"
    assert explanation.state == "ready, availability active"
    assert "web.1 waits for a node; refused here by resources (too little memory)" in explanation.facts


def test_unknown_or_ambiguous_names_are_rejected():
    web = a_service("web")
    tasks = [a_task(f"task{n}", service=web, slot=n) for n in (1, 2)]
    snapshot = Snapshot.of(web, a_revision(web), *tasks, version=1)
    for name, error in (("nothing", NotFound), ("", InvalidArgument), ("task", InvalidArgument)):
        with pytest.raises(error) as raised:
            explain(snapshot, name, [])
        assert raised.value.remedy  # type: ignore[attr-defined]


def test_the_text_has_the_filters_that_refuse_and_what_would_help():
    text = explanation_text(explanation_message(explain(cluster(), "t1", []), 7), now=10.0)
    assert text.startswith("Task web.1 (t1): pending (desired state: running)")
    head = next(line for line in text.splitlines() if line.startswith("NODES"))
    assert head.split() == ["NODES", "TASK", "FITS", "READY", "RESOURCES", "CONSTRAINTS"]
    assert "n1, n2" in text
    assert "What would help:" in text


def test_pending_moves_and_their_budget_are_reported():
    world = World(nodes=2)
    world.create(a_service_spec(replicas=4, max_replicas=2))
    world.settle()
    world.drain("n1", timeout_seconds=300)
    world.round()
    service = explain(world.snapshot, "web", [])
    (move_fact,) = [fact for fact in service.facts if "to be moved" in fact]
    assert move_fact.startswith("2 tasks to be moved, the new one first; at most 1 slot may be disrupted at once")
    assert any(
        fact.startswith("drained: tasks may stay until 1970-") for fact in explain(world.snapshot, "n1", []).facts
    )


def test_a_schedule_shows_when_it_runs_and_why_it_did_not():
    schedule = CronSchedule("0 3 * * *", "Europe/Berlin")
    job = a_service("backup", job=ReplicatedJob(1, 1), schedule=schedule)
    job = replace(job, cron=CronStatus(since=1.0, last_at=3600.0, message="run 1 was still active"))
    explanation = explain(Snapshot.of(job, a_revision(job), version=1), "backup", [])
    assert explanation.facts[:4] == (
        "down since 1970-01-01T01:00:00Z: its last run was missed",
        "has not run yet",
        "runs at 0 3 * * * (Europe/Berlin)",
        "next at 1970-01-01T02:00:00Z",
    )
    assert "no run at 1970-01-01T01:00:00Z: run 1 was still active" in explanation.facts
    suspended = replace(job, spec=replace(job.spec, schedule=replace(schedule, suspended=True)))
    explanation = explain(Snapshot.of(suspended, a_revision(suspended), version=1), "backup", [])
    assert "its schedule is suspended" in explanation.facts


def test_a_remedy_that_was_just_applied_is_not_suggested():
    """The task waits because of its service's earlier spec. That is corrected, but another problem remains."""
    before = a_service("web", constraints=("node.labels.disk==ssd",))
    now = a_service("web", reserve_memory_bytes=64 * GIB, spec_version=2)
    task = a_task("t1", service=before, state=TaskState.PENDING, err="no suitable node (constraints)")
    snapshot = Snapshot.of(now, a_revision(before), a_revision(now), task, a_node("n1"), version=7)
    explanation = explain(snapshot, "t1", [])
    advice = " ".join(explanation.remedies)
    assert "disk==ssd" not in advice
    assert "Free up resources on n1" in advice


def test_a_slot_that_was_given_up_is_reported_with_how_to_start_again():
    world = World(nodes=1)
    world.broken.add("bad")
    world.create(a_service_spec("web", replicas=2, image="bad", restart=RestartPolicy(max_attempts=2)))
    world.settle()
    explanation = explain(world.snapshot, "web", [])
    assert any(
        "2 given up: " in fact and "2 restarts were tried, which is the limit" in fact for fact in explanation.facts
    )
    assert "`pyswarm service update --force web`" in " ".join(explanation.remedies)
    of_one = explain(world.snapshot, "web.1", [])
    assert any("its slot was given up" in fact and "which is the limit" in fact for fact in of_one.facts)
    assert "`pyswarm service update --force web`" in " ".join(of_one.remedies)


def test_running_tasks_that_break_a_limit_are_reported_with_the_way_to_enforce_it():
    world = World(nodes=1)
    world.create(a_service_spec("web", replicas=2))
    world.settle()
    world.update(a_service_spec("web", replicas=2, max_replicas=1))
    world.settle()
    explanation = explain(world.snapshot, "web", [])
    assert "1 task runs more than the limit of 1 per node allows" in explanation.facts
    assert "`pyswarm service update --force web`" in " ".join(explanation.remedies)


def test_a_missing_image_is_not_described_as_a_program_that_exits():
    world = RecordingWorld()
    world.missing.add("r/typo:1")
    world.create(a_service_spec(image="r/typo:1"))
    world.run_for(60)
    explanation = world.why("web")
    assert "its task is failing to start" in explanation.facts[0]
    assert "image" in explanation.remedies[0]
    assert "output" not in str(explanation.remedies).replace("no output", "")


@pytest.mark.parametrize(("limit_bytes", "remedy"), [(64 << 20, "--limit-memory 128M web"), (0, "--reserve-memory")])
def test_running_out_of_memory_has_its_own_remedy(limit_bytes: int, remedy: str):
    world, spec = RecordingWorld(), a_service_spec()
    resources = replace(spec.task_template.resources, limits=Resources(memory_bytes=limit_bytes))
    world.create(replace(spec, task_template=replace(spec.task_template, resources=resources)))
    for _ in range(4):
        while not world.running("web"):
            world.run_for(1)
        (task,) = world.running("web")
        killed = ContainerStatus(exit_code=137, oom_killed=True)
        status = replace(task.status, state=TaskState.FAILED, timestamp=world.clock.now(), container_status=killed)
        world.apply([Update(replace(task, status=status))])
    explanation = world.why("web")
    assert "its task is running out of memory" in explanation.facts[0]
    (advice,) = explanation.remedies
    assert remedy in advice
