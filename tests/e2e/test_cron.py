"""A scheduled job on real nodes: it runs at its minute, once, although the leader has changed meanwhile."""

import json

import pytest
from lib.labs.cluster import REGISTRY, Cluster

pytestmark = pytest.mark.thorough


def test_a_scheduled_job_runs_once_at_its_minute_although_the_leader_changed(web: Cluster):
    create = ("service", "create", "--name", "tick", "--cron", "* * * * *", "--entrypoint", "/bin/true")
    assert "scheduled" in web.pyswarm(*create, f"{REGISTRY}/web:1")
    try:
        leader = web.leader()
        web.pyswarm("node", "demote", leader)
        web.until(lambda: web.leader() != leader, "another leader")

        def runs() -> list[dict[str, object]]:
            (service,) = json.loads(web.pyswarm("service", "inspect", "tick"))
            return [r for r in (*service.get("EarlierRuns", []), service["JobStatus"]) if r.get("ScheduledAt")]

        web.until(lambda: any(run["State"] == "complete" for run in runs()), "a run to complete", 80)
        scheduled_times = [run["ScheduledAt"] for run in runs()]
        assert len(set(scheduled_times)) == len(scheduled_times)
        assert all(str(scheduled_at).endswith(":00.000000Z") for scheduled_at in scheduled_times)
        assert len(web.replicas("tick")) == len(scheduled_times)
        web.pyswarm("node", "promote", leader)
        web.until(lambda: leader in web.managers(), f"{leader} to be a manager again")
    finally:
        web.pyswarm("service", "rm", "tick")


def test_a_job_that_hangs_fails_at_its_time_limit_although_the_leader_changed(cluster: Cluster):
    job = ("--name", "hangs", "--mode", "replicated-job", "--time-limit", "20s", "--stop-grace-period", "1s")
    cluster.pyswarm("service", "create", "-d", *job, "--entrypoint", "sleep", cluster.web_image("1"), "600")
    try:
        cluster.until(lambda: "Running" in cluster.pyswarm("service", "ps", "hangs"), "the job to run")
        leader = cluster.leader()
        cluster.pyswarm("node", "demote", leader)
        cluster.until(lambda: cluster.leader() != leader, "another leader")
        cluster.until(lambda: "Failed" in cluster.pyswarm("service", "ps", "hangs"), "its task to fail")
        assert "its run exceeded the time limit of 20s" in cluster.pyswarm("why", "hangs")
        assert len(cluster.replicas("hangs")) == 1
        cluster.pyswarm("node", "promote", leader)
        cluster.until(lambda: leader in cluster.managers(), f"{leader} to be a manager again")
    finally:
        cluster.pyswarm("service", "rm", "hangs")
