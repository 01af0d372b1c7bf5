"""A worker that writes to its database 3 s after SIGTERM still reaches it by name, however both are stopped."""

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive


def compose(*, worker_node: str) -> str:
    return f"""\
services:
  db:
    image: {BUSYBOX}
    command: [sh, -c, "nc -ll -p 5432 -e sh -c 'head -n 1 >> /data/writes' & trap 'exit 0' TERM; wait"]
    volumes: [data:/data]
    deploy: {{placement: {{constraints: [node.hostname==w1]}}, update_config: {{monitor: 1s}}}}
  worker:
    image: {BUSYBOX}
    command: [sh, -c, "trap 'sleep 3; echo written | nc db 5432; exit 0' TERM; sleep 86400 & wait"]
    depends_on: [db]
    deploy: {{placement: {{constraints: [node.hostname=={worker_node}]}}, update_config: {{monitor: 1s}}}}
volumes:
  data:
"""


def count_writes(cluster: Cluster, developer: Developer) -> int:
    host = cluster.lab.host("w1")
    script = f"find {host.state}/var/lib/pyswarm -path '*/{developer.name}_data/*' -name writes -exec cat {{}} +"
    return host.run("sh", "-c", script).stdout.count("written")


def test_a_dependent_writes_while_it_stops(cluster: Cluster, developer: Developer) -> None:
    developer.write({"compose.yaml": compose(worker_node="m1")})
    developer.ok("up")
    developer.ok("down")
    assert count_writes(cluster, developer) == 1

    developer.ok("stack", "deploy", "--detach=false", "-c", "compose.yaml", developer.name)
    developer.ok("stack", "rm", developer.name)
    cluster.until(lambda: not any(map(cluster.containers, cluster.up())), "every container to be gone")
    assert count_writes(cluster, developer) == 2

    developer.write({"compose.yaml": compose(worker_node="w1")})
    developer.ok("stack", "deploy", "--detach=false", "-c", "compose.yaml", developer.name)
    try:
        cluster.pyswarm("node", "update", "--availability", "drain", "w1")
        cluster.until(lambda: not cluster.running(f"{developer.name}_db"), "the database to stop")
        cluster.until(lambda: count_writes(cluster, developer) == 3, "the write during the drain", 10)
    finally:
        cluster.pyswarm("node", "update", "--availability", "active", "w1")

    developer.ok("stack", "deploy", "--detach=false", "-c", "compose.yaml", developer.name)
    cluster.lab.host("w1").run("pyswarm-runtime", "--end-containers", "60")
    writes = count_writes(cluster, developer)
    cluster.lab.kill("w1")
    cluster.recover()
    assert writes == 4
