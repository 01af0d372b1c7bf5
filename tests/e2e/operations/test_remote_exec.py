"""Reach a task on a worker from a follower. test_remote_exec_scenarios.py has the long form."""

import pytest
from lib.labs.cluster import Cluster
from lib.labs.task_commands import in_background

pytestmark = pytest.mark.journey("exec")

SERVE = "mkdir /www; hostname | tee /www/index.html; exec busybox httpd -f -p 127.0.0.1:81 -h /www"


def test_exec_cp_logs_and_port_forward_reach_a_task_on_another_node(cluster: Cluster):
    manager = cluster.lab.host(next(name for name in ("m1", "m2") if name != cluster.leader()))
    options = ("--name=far", "--constraint=node.hostname==w1", "--hostname=far-away", "--stop-grace-period=0s")
    image = cluster.web_image("1")
    cluster.pyswarm(
        "service", "create", "-d", *options, "--no-healthcheck", "--user=0", "--entrypoint=sh", image, "-c", SERVE
    )
    try:
        cluster.until(lambda: manager.run("pyswarm", "logs", "far.1").stdout == "far-away\n", "the task to log")
        done = manager.run(
            "pyswarm", "service", "exec", "-i", "far", "sh", "-c", "cat; exit 3", input="in", check=False
        )
        assert (done.returncode, done.stdout, done.stderr) == (3, "in", "Using task far.1 on node w1\n")
        manager.run("pyswarm", "cp", "far.1:/www", str(manager.state / "www"))
        assert (manager.state / "www/index.html").read_text() == "far-away\n"
        with in_background(manager, "pyswarm", "service", "port-forward", "far", ":81") as forward:
            url = f"http://127.0.0.1:{forward.forwarded_port()}/"
            assert manager.run("curl", "-sS", "--noproxy", "*", url).stdout == "far-away\n"
    finally:
        cluster.pyswarm("service", "rm", "far")
