"""A Deployment's rollout neither pauses at a crash nor goes past it, on a lab of one host."""

from collections.abc import Iterator

import pytest
from lib.applications import talker
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

SERVICE = "shop_web"

MANIFEST = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  progressDeadlineSeconds: DEADLINE
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: app
          image: IMAGE
          command: [sh, -c, "SCRIPT; trap exit TERM; httpd -f -p 80 & wait"]
          volumeMounts: [{name: state, mountPath: /state}]
      volumes: [{name: state, hostPath: {path: /run/rollout-test, type: DirectoryOrCreate}}]
""".replace("IMAGE", talker.IMAGE)

RUNS = "true"
CRASHES_TWICE = "echo >> /state/starts; [ `wc -l < /state/starts` -gt 2 ] || exit 3"
ALWAYS_CRASHES = "httpd -p 80; sleep 1; exit 3"
"""It listens first, so each task is running for a moment."""


def deploy(cluster: Cluster, script: str, *, deadline_seconds: int = 60) -> tuple[int, str]:
    text = MANIFEST.replace("SCRIPT", script).replace("DEADLINE", str(deadline_seconds))
    command = ("pyswarm", "stack", "deploy", "-c", "-", "shop")
    result = cluster.lab.host("m1").run(*command, input=text, timeout_seconds=90, check=False)
    return result.returncode, result.stdout + result.stderr


def running_ids(cluster: Cluster) -> set[str]:
    return {task.id for task in cluster.running(SERVICE)}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=0) as lab:
        talker.push(lab)
        yield Cluster(lab)


def test_a_version_that_always_crashes_leaves_the_old_replicas_and_the_old_manifest_recovers(cluster: Cluster) -> None:
    assert deploy(cluster, RUNS)[0] == 0
    old = running_ids(cluster)
    status, output = deploy(cluster, ALWAYS_CRASHES, deadline_seconds=5)
    assert status == 1
    assert "the progress deadline" in output
    assert "non-zero exit (3)" in output
    assert old <= running_ids(cluster)
    for command in (("why", SERVICE), ("service", "ps", "--no-trunc", SERVICE)):
        assert "retrying 1 slot after: task: non-zero exit (3)" in cluster.pyswarm(*command, on="m1")
    assert deploy(cluster, RUNS)[0] == 0
    assert running_ids(cluster) == old


def test_a_version_that_crashes_twice_is_rolled_out(cluster: Cluster) -> None:
    assert deploy(cluster, RUNS)[0] == 0
    old = running_ids(cluster)
    assert deploy(cluster, CRASHES_TWICE)[0] == 0
    assert len(running_ids(cluster) - old) == 2
    assert cluster.pyswarm("service", "ps", "--no-trunc", SERVICE, on="m1").count("non-zero exit (3)") >= 2
