"""Tasks that mount one volume or folder see the same files, and write the storage that the file names."""

import json
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.projects.docker_on_node import on_node
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive


def service(mount: str, *, replicas: int = 1, seconds: int = 600) -> dict[str, object]:
    command = ["sleep", str(seconds)]
    return {"image": BUSYBOX, "init": True, "command": command, "volumes": [mount], "deploy": {"replicas": replicas}}


def write(developer: Developer, volume: object, **services: object) -> None:
    developer.write({"compose.yaml": json.dumps({"services": services, "volumes": {"data": volume}})})


def hosts(cluster: Cluster, name: str, count: int) -> set[str]:
    cluster.until(lambda: len(cluster.running(name)) == count, f"{count} tasks of {name}")
    return {task.host for task in cluster.running(name)}


def test_dockers_client_gets_one_copy_or_a_refusal(cluster: Cluster, developer: Developer) -> None:
    stack = developer.name

    def docker(*words: str) -> str:
        """Return the error, or "" if the command succeeds."""
        result = on_node(cluster, "docker", *words, check=False)
        return result.stdout + result.stderr if result.returncode else ""

    deploy = ("stack", "deploy", "--detach", "-c", str(developer.folder / "compose.yaml"), stack)
    write(developer, {}, app=service("data:/data", replicas=2))
    assert "com.pyswarm.single-node=true" in docker(*deploy)

    write(developer, {}, app=service("data:/data"), worker=service("data:/data", seconds=601))
    assert not docker(*deploy)
    home = hosts(cluster, f"{stack}_app", 1)
    assert hosts(cluster, f"{stack}_worker", 1) == home
    tasks = developer.ok("stack", "ps", "-q", stack)
    assert not docker(*deploy)
    for name in ("app", "worker"):
        assert "2 replicas" in docker("service", "scale", "--detach", f"{stack}_{name}=2")
    assert developer.ok("stack", "ps", "-q", stack) == tasks

    one_copy = {"labels": {"com.pyswarm.single-node": "true"}}
    write(developer, one_copy, app=service("data:/data", replicas=2), worker=service("data:/data", seconds=601))
    assert not docker(*deploy)
    assert hosts(cluster, f"{stack}_app", 2) == home


def test_a_projects_replicas_see_each_others_writes(cluster: Cluster, developer: Developer) -> None:
    developer.write({"site/index.html": "hello"})
    write(developer, {}, web=service("./site:/site", replicas=2))
    developer.ok("up", "-d")
    developer.ok("compose", "exec", "-T", "--index=1", "web", "sh", "-c", "echo photo > /site/upload")
    assert developer.ok("compose", "exec", "-T", "--index=2", "web", "cat", "/site/upload") == "photo\n"


def test_a_projects_external_volume_has_one_copy(cluster: Cluster, developer: Developer) -> None:
    name = f"{developer.name}_uploads"
    for host in ("m1", "w1"):
        cluster.pyswarm("volume", "create", name, on=host)
    credentials = cluster.pyswarm("user", "create", f"admin-{developer.name}", "--role=admin", "--credentials")
    developer.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()

    write(developer, {"external": True, "name": name}, web=service("data:/data", replicas=2))
    developer.ok("up", "-d")
    assert len(hosts(cluster, f"{developer.name}_web", 2)) == 1
    assert "is unchanged" in developer.ok("up", "-d")


def test_a_project_cannot_drop_a_volumes_options(cluster: Cluster, developer: Developer, tmp_path: Path) -> None:
    credentials = cluster.pyswarm("user", "create", f"admin-{developer.name}", "--role=admin", "--credentials")
    developer.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()
    old_disk = {"driver_opts": {"type": "none", "o": "bind", "device": str(tmp_path)}}
    write(developer, old_disk, db=service("data:/data"))
    developer.ok("up", "-d")

    write(developer, {}, db=service("data:/data"))
    assert "cannot be removed" in developer.fails("up", "-d")
    developer.ok("down")
    assert "still has the driver or driver_opts" in developer.fails("up", "-d")
