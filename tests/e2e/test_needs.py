"""`stack plan` and `stack deploy` warn of a bind source that no node has, before anything starts."""

from pathlib import Path

import pytest
from lib.labs.cluster import Cluster

pytestmark = pytest.mark.long

STACK = """services:
  lost: {{image: "{image}", volumes: ["/run/nowhere.sock:/var/run/docker.sock"]}}
  found: {{image: "{image}", volumes: ["/etc:/host:ro"]}}
"""


def test_plan_and_deploy_warn_of_a_bind_source_that_no_node_has(cluster: Cluster, tmp_path: Path):
    file = tmp_path / "stack.yaml"
    file.write_text(STACK.format(image=cluster.web_image("1")))
    follower = cluster.lab.host(next(name for name in cluster.managers() if name != cluster.leader()))

    def warnings(*words: str) -> list[str]:
        stderr = follower.run("pyswarm", "stack", *words, "-c", str(file), "needs").stderr
        return [line for line in stderr.splitlines() if line.startswith("Warning: service")]

    # Nodes listen a second after the last test's change of leader.
    cluster.until(lambda: "each of the 5 nodes that it may run on" in "".join(warnings("plan")), "all nodes to answer")
    try:
        (warning,) = warnings("deploy", "--detach")
    finally:
        cluster.pyswarm("stack", "rm", "needs")
    assert "needs_lost will fail to start: /run/nowhere.sock, which is to be mounted on /var/run/docker.sock" in warning
