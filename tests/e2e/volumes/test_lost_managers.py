"""What nodes have and jobs have missed, after the managers were off or lost, or a node has left."""

import time

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.projects.project_lab import BUSYBOX, project_lab
from lib.runtime.own_node import busybox_image

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(480)]


def create(cluster: Cluster, name: str, image: str, *options: str, on: str = "m1") -> None:
    arguments = ("-d", "--stop-grace-period=1s", f"--name={name}", f"--mount=src={name},dst=/data", *options)
    cluster.pyswarm("service", "create", *arguments, image, "httpd", "-f", on=on)
    cluster.until(lambda: len(cluster.running(name, on=on)) == 1, f"{name} to run")


def test_a_prune_after_leave_spares_the_volumes_of_services() -> None:
    with project_lab() as cluster:
        create(cluster, "db", BUSYBOX, "--constraint=node.hostname==w1")
        cluster.pyswarm("volume", "create", "scratch", on="w1")
        cluster.pyswarm("leave", "--force", on="w1")

        cluster.pyswarm("system", "prune", "--volumes", "-af", on="w1")
        cluster.pyswarm("volume", "prune", "-af", on="w1")
        assert cluster.pyswarm("volume", "ls", "-q", on="w1").split() == ["db"]


def test_a_run_that_was_due_while_the_manager_was_off_raises_an_alert() -> None:
    with project_lab(workers=0) as cluster:
        due_at = (time.time() + 75) // 60 * 60
        schedule = (f"--cron={time.gmtime(due_at).tm_min} * * * *", "--cron-missed-run-window=2s")
        cluster.pyswarm("service", "create", "-d", "--name=report", "--mode=replicated-job", *schedule, BUSYBOX, "true")
        cluster.until(lambda: "next" in cluster.pyswarm("why", "report"), "the schedule to begin")
        cluster.lab.kill("m1")
        time.sleep(due_at + 3 - time.time())

        cluster.lab.boot("m1")
        cluster.until(
            lambda: "was missed" in cluster.lab.host("m1").run("pyswarm", "alerts", check=False).stdout,
            "the alert",
            120,
        )
        assert not cluster.replicas("report")


def test_a_lagging_manager_that_forces_a_new_cluster_finds_a_later_volume() -> None:
    with formed_lab(managers=3, workers=1) as lab:
        cluster = Cluster(lab)
        image = push_to_lab(lab, busybox_image(), "busybox:1")
        lab.kill("m3")
        cluster.until(lambda: cluster.leader() != "m3", "a leader")
        create(cluster, "db", image, "--constraint=node.hostname==w1")
        cluster.pyswarm("service", "exec", "db", "sh", "-c", "echo rows > /data/rows", on="m1")
        for name in ("m1", "m2"):
            lab.kill(name)

        lab.boot("m3")
        cluster.until(lambda: bool(cluster.pyswarm("init", "--force-new-cluster", on="m3")), "the recovery", 120)
        cluster.until(lambda: not cluster.containers(lab.host("w1")), "w1 to stop the unknown task", 120)
        cluster.pyswarm("volume", "prune", "-af", on="w1")

        create(cluster, "db", image, on="m3")
        assert [task.host for task in cluster.running("db", on="m3")] == ["w1"]
        assert cluster.pyswarm("service", "exec", "db", "cat", "/data/rows", on="m3") == "rows\n"
