"""Alerts for a scheduled job that hangs, and for a standalone container that keeps restarting."""

import pytest
from lib.specs.builders import a_service
from lib.worlds.alert_world import DAY, START, AlertWorld
from msgspec.structs import replace

from pyswarm.common.usage_rows import RESTARTING_CONTAINERS_MAX
from pyswarm.common.values.cron import next_run_time
from pyswarm.manager.features.metrics.cron_runs import overdue_run
from pyswarm.manager.features.usage.samples import decode_sample
from pyswarm.proto.model.objects import JobStatus, Service
from pyswarm.proto.model.spec import CronSchedule, ReplicatedJob
from pyswarm.proto.model.states import JobState
from pyswarm.proto.v1.usage_pb2 import NodeSample, RestartingContainer


def running_job(cron: str, *, started_at: float, usual_seconds: float | None = None) -> Service:
    job = a_service("job", job=ReplicatedJob(), schedule=CronSchedule(cron))
    runs = () if usual_seconds is None else (JobStatus(1, JobState.COMPLETE, 1.0, 1.0 + usual_seconds),)
    return replace(job, runs=runs, job_status=JobStatus(2, JobState.RUNNING, started_at))


@pytest.mark.parametrize(
    ("cron", "usual_seconds", "patience_seconds"),
    [
        ("* * * * *", 90, 600),
        ("*/30 * * * *", 5, 1800),
        ("@daily", 60, 3600),
        ("@daily", 7200, 6 * 3600),
        ("@daily", None, DAY),
        ("@monthly", None, DAY),
    ],
)
def test_how_long_a_run_may_last(cron: str, usual_seconds: float | None, patience_seconds: float):
    started_at = next_run_time(CronSchedule(cron), START)
    job = running_job(cron, started_at=started_at, usual_seconds=usual_seconds)
    assert overdue_run(job).at == started_at + patience_seconds
    assert overdue_run(replace(job, spec=replace(job.spec, time_limit_seconds=DAY))) is None


async def test_a_hung_run_fires_until_it_ends():
    world = AlertWorld()
    world.put(running_job("* * * * *", started_at=START))
    assert "CronRunOverdue" not in await world.run(585)
    await world.run(45)
    (alert,) = (alert for alert in world.incidents if alert.rule == "PyswarmCronRunOverdue")
    assert (alert.subject_name, alert.cause) == ("job", "run 2 has been active for 10m")
    assert "--time-limit" in alert.remedy
    world.change("job", job_status=JobStatus(2, JobState.COMPLETE, START, world.now))
    assert await world.run(15) == set()


async def test_a_restarting_container_fires_and_outlasts_a_gap_in_the_samples():
    world = AlertWorld()
    world.restarting_containers["w1"] = (RestartingContainer(name="db", restart_count=44, exit_code=3),)
    await world.run(90)
    (alert,) = world.incidents
    assert alert.headline == "Container db on node w1 keeps restarting."
    assert ("44 times" in alert.cause, alert.command) == (True, "pyswarm container logs db")
    world.unsampled.add("w1")
    await world.run(30)
    assert world.firing == {"ContainerRestarting"}
    world.unsampled.clear()
    world.restarting_containers.clear()
    assert await world.run(15) == set()


def test_the_leader_bounds_what_a_node_reports():
    containers = [{"name": f"{number}{'x' * 1000}"} for number in range(30)]
    sample = decode_sample(NodeSample(machine={}, restarting_containers=containers).SerializeToString())
    assert len(sample.restarting_containers) == RESTARTING_CONTAINERS_MAX
    assert all(len(container.name) < 200 for container in sample.restarting_containers)
