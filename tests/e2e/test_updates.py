"""Updates that go wrong, and updates whose leader dies."""

from collections import Counter
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster

pytestmark = pytest.mark.thorough

NAME = "rolled"


@pytest.fixture
def rolled(cluster: Cluster) -> Iterator[Cluster]:
    """Four replicas that are updated one after the other."""
    cluster.remove_web()  # it may run yet, and is no part of what is waited for below
    image = cluster.web_image("1")
    cluster.pyswarm(
        *("service", "create", "--name", NAME, "--replicas", "4", "--stop-grace-period", "2s"),
        *("--update-parallelism", "1", "--update-monitor", "1s", "--rollback-monitor", "1s", image),
    )
    yield cluster
    cluster.pyswarm("service", "rm", NAME)
    cluster.until(lambda: not any(cluster.containers(h) for h in cluster.up()), "every container to be gone")


def state(cluster: Cluster) -> str:
    return cluster.pyswarm("service", "inspect", "--format", "{{.UpdateStatus.State}}", NAME).strip()


def test_a_canary_that_never_gets_healthy_is_rolled_back_and_the_others_are_left_alone(rolled: Cluster):
    before = {r.id for r in rolled.running(NAME)}
    output = rolled.refused(
        *("service", "update", "--health-cmd", "false", "--update-canary", "1", "--update-progress-deadline", "3s"),
        *("--update-failure-action", "rollback", "--update-order", "start-first", NAME),
        on="m1",
    )
    assert "the update failed and was rolled back" in output
    assert {r.id for r in rolled.running(NAME)} == before, "start-first: not even the canary's slot was disturbed"
    assert state(rolled) == "rollback_completed"


def test_a_new_leader_resumes_an_update_without_duplicating_tasks(rolled: Cluster):
    """Swarm mistake 34."""
    image = rolled.web_image("2")
    rolled.pyswarm("service", "update", "-d", "--image", image, "--update-delay", "1s", NAME)
    rolled.until(lambda: any(r.image == image for r in rolled.running(NAME)), "the update to begin")
    rolled.lab.kill(rolled.leader())
    rolled.until(lambda: state(rolled) == "completed", "the update to be completed")
    fresh = [r for r in rolled.replicas(NAME) if r.image == image and r.desired == "Running"]
    assert sorted(Counter(r.name for r in fresh).items()) == [(f"{NAME}.{n}", 1) for n in range(1, 5)]
    # What the leader's host has run may be on its way to another one by now.
    rolled.until(lambda: len(rolled.running(NAME)) == 4, "four replicas")
