"""The leader's figures: what they count, that counters survive the reaper, and that the work comes in small steps."""

from functools import partial

import pytest
from lib.complexity.growth import GROWTH_MAX, growth
from lib.shapes.parts import nodes_for, replicas, snapshot_of
from lib.specs.builders import a_node, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.features.metrics.figures import TASKS_PER_STEP, fill_cluster_metrics
from pyswarm.manager.features.metrics.outcomes import Outcomes
from pyswarm.manager.histogram import BOUNDS_SECONDS, Histogram
from pyswarm.manager.store.changes import Change, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import ContainerStatus, JobStatus, Scale, TaskStatus, UpdateStatus
from pyswarm.proto.model.spec import Autoscale
from pyswarm.proto.model.states import JobState, NodeState, TaskState, UpdateState
from pyswarm.proto.v1 import metrics_pb2 as pb


def figures_of(snapshot: Snapshot) -> tuple[pb.ClusterMetrics, int]:
    """Return the figures, and the number of steps."""
    figures = pb.ClusterMetrics()
    steps = fill_cluster_metrics(
        figures, snapshot, rights=UNRESTRICTED, outcomes=Outcomes(), certificate_expiry={"a": 9.0}.get, now=3600.0
    )
    return figures, len(list(steps))


def commit(outcomes: Outcomes, snapshot: Snapshot, change: Change) -> Snapshot:
    after, events = snapshot.step([change], version=snapshot.version + 1)
    outcomes.record(events, after)
    return after


def test_a_task_on_a_lost_node_counts_as_stopping_and_its_replacement_as_pending():
    web = replace(a_service("web", replicas=2), update_status=UpdateStatus(UpdateState.PAUSED))
    tasks = [
        a_task("t1", node="a"),
        a_task("t2", slot=2, node="b", desired=TaskState.SHUTDOWN),
        a_task("t3", slot=2, state=TaskState.PENDING),
    ]
    figures, _ = figures_of(snapshot_of([web, a_node("a"), a_node("b", state=NodeState.DOWN)], tasks))
    assert dict(figures.nodes_by_state) == {"ready": 1, "down": 1, "disconnected": 0, "unknown": 0}
    assert {state: n for state, n in figures.tasks_by_state.items() if n} == {"running": 1, "stopping": 1, "pending": 1}
    assert [(n.is_ready, n.HasField("certificate_expires_at")) for n in figures.nodes] == [(True, True), (False, False)]
    assert figures.services[0] == pb.ServiceMetrics(
        id="web",
        name="web",
        replicas_desired=2,
        replicas_running=1,
        tasks_pending=1,
        is_update_paused=True,
        state="degraded",
        reason="unschedulable",
        replicas_missing=1,
    )


def test_an_autoscaled_service_reports_its_current_count():
    web = a_service("web")
    web = replace(web, spec=replace(web.spec, autoscale=Autoscale(1, 4, nano_cpus=10**8)))
    rows = [figures_of(snapshot_of([web, Scale("web", replicas=count)]))[0].services[0] for count in (3, 4)]
    assert [(row.replicas_desired, row.is_autoscale_at_max) for row in rows] == [(3, False), (4, True)]


def test_a_failure_counts_once_outlives_its_task_and_ends_with_its_service():
    outcomes, task = Outcomes(), a_task("t1")
    killed = TaskStatus(TaskState.FAILED, container_status=ContainerStatus(oom_killed=True))
    snapshot = commit(outcomes, snapshot_of([a_service("web"), task]), Update(replace(task, status=killed)))
    snapshot = commit(outcomes, snapshot, Update(replace(snapshot.task("t1"), desired_state=TaskState.SHUTDOWN)))
    snapshot = commit(outcomes, snapshot, Delete("task", "t1"))
    assert (outcomes.failures, outcomes.oom_kills) == ({"web": 1}, {"web": 1})
    commit(outcomes, snapshot, Delete("service", "web"))
    assert (outcomes.failures, outcomes.oom_kills) == ({}, {})


def test_a_jobs_last_success_outlives_the_next_run():
    outcomes = Outcomes()
    assert outcomes.succeeded_at(a_service("job")) is None
    job = replace(a_service("job"), job_status=JobStatus(1, JobState.COMPLETE, ended_at=50.0))
    snapshot = commit(outcomes, snapshot_of([job]), Update(replace(job, job_status=JobStatus(2))))
    assert outcomes.succeeded_at(snapshot.service("job")) == 50.0


def test_tasks_are_counted_in_batches():
    web = a_service("web")
    nodes = nodes_for(1)
    sizes = (1, 2 * TASKS_PER_STEP + 1)
    few, many = (figures_of(snapshot_of([web, *nodes], replicas(web, count, nodes)))[1] for count in sizes)
    assert many == few + 4, "once to count them, and once to assess their service"


@pytest.mark.long
def test_the_work_grows_with_the_cluster():
    def of_size(size: int):
        services, nodes = [a_service(f"s{n}", replicas=10) for n in range(size // 10)], nodes_for(size)
        return partial(figures_of, snapshot_of(services, nodes, *(replicas(each, 10, nodes) for each in services)))

    assert growth(of_size, (100, 1_000)) <= GROWTH_MAX


def test_a_histograms_bounds_are_inclusive():
    histogram = Histogram()
    for seconds in (0.1, 0.11, 99.0):
        histogram.observe(seconds)
    bounds = (*BOUNDS_SECONDS, None)
    assert {bound: n for bound, n in zip(bounds, histogram.counts, strict=True) if n} == {0.1: 1, 0.25: 1, None: 1}
