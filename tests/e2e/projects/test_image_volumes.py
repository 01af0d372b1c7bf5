"""`up` never deploys on unknown `VOLUME`s, and a project keeps those that it has not foreseen."""

import json

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster, by_host
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

pytestmark = pytest.mark.long

DATABASE = "trap 'echo stop >> /data/log; exit' TERM; echo start >> /data/log; httpd -f & wait"
OPT_OUT = {"x-keep-image-volumes": False}


class Database:
    def __init__(self, developer: Developer) -> None:
        self.name = f"{developer.name}_db"
        self._developer = developer
        self.image = push_to_lab(developer.cluster.lab, busybox_image(Volumes={"/data": {}}), "database:1")

    def define(self, **keys: object) -> None:
        service = {"image": self.image, "command": ["sh", "-c", DATABASE], "restart": "always"} | keys
        self._developer.write({"compose.yaml": json.dumps({"services": {"db": service}})})

    def is_named(self) -> bool:
        return "its volume at /data" in self._developer.run("why", self.name).stdout

    def run(self, script: str, index: int = 1) -> list[str]:
        execute = ("compose", "--name", self._developer.name, "exec", "-T", f"--index={index}")
        return self._developer.ok(*execute, "db", "sh", "-c", script).split()


def test_a_service_is_not_changed_while_its_volumes_are_unknown(developer: Developer) -> None:
    database = Database(developer)
    database.define(image="127.0.0.1:1/database:2")
    assert "failed to look up the VOLUMEs" in developer.fails("up")
    assert not developer.ok("stack", "ls", "-q")
    plan = developer.run("up", "--dry-run")
    assert (plan.returncode, "deploys nothing" in plan.stderr) == (0, True)


@pytest.mark.exhaustive
def test_each_replica_keeps_its_data_also_if_the_deploy_is_undone(cluster: Cluster, developer: Developer) -> None:
    database = Database(developer)
    database.define(deploy={"replicas": 2}, **OPT_OUT)
    developer.ok("up")
    assert by_host(cluster.running(database.name)) == {"m1": 1, "w1": 1}
    for index in (1, 2):
        database.run(f"echo row{index} >> /data/log", index)

    database.define(deploy={"replicas": 2}, command=["false"])
    assert "x-keep-image-volumes" in developer.fails("up")
    database.define(deploy={"replicas": 2})
    developer.ok("up")
    cluster.until(database.is_named, "the volumes' names")

    database.define(deploy={"replicas": 2}, command=["false"])
    assert "run their previous version" in developer.fails("up")
    for index in (1, 2):
        assert database.run("cat /data/log", index)[:2] == ["start", f"row{index}"]

    # The failed update has not reached the second replica, whose data must also outlast its next task.
    database.define(deploy={"replicas": 2})
    developer.ok("up", "--force-recreate")
    for index in (1, 2):
        assert database.run("cat /data/log", index)[:4] == ["start", f"row{index}", "stop", "start"]


def test_a_running_task_keeps_its_volume_without_a_restart(cluster: Cluster, developer: Developer) -> None:
    database = Database(developer)
    database.define(**OPT_OUT)
    developer.ok("up")
    database.define()
    developer.ok("up")
    cluster.until(database.is_named, "the volume's name")
    assert "is unchanged" in developer.ok("up")
    assert database.run("cat /data/log") == ["start"]

    deploy = developer.run("stack", "deploy", "--detach=false", "-c", "compose.yaml", developer.name)
    assert (deploy.returncode, "has mounted" in deploy.stderr) == (0, False)
    developer.ok("up")
    assert database.run("cat /data/log")[:4] == ["start", "stop", "start", "stop"]


def test_the_volume_of_an_image_from_service_update_is_kept(developer: Developer) -> None:
    database = Database(developer)
    database.define(image=BUSYBOX, command=["sh", "-c", f"mkdir -p /data; {DATABASE}"])
    developer.ok("up")
    developer.ok("service", "update", "--image", database.image, database.name)
    developer.ok("service", "update", "--env-add", "A=1", database.name)
    assert database.run("cat /data/log") == ["start", "stop", "start"]
