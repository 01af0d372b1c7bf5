"""A project's data: shared volumes, the `VOLUME`s of images, moves, a power cut, and `down --volumes`."""

import json

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster, by_host
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

pytestmark = pytest.mark.exhaustive

COUNT_STARTS = "echo start >> /data/starts; sync; exec httpd -f -p 80 -h /data"


def served(developer: Developer, port: int, starts: int) -> None:
    url = developer.url(port, "/starts")
    developer.cluster.until(lambda: developer.get(url) == "start\n" * starts, f"{starts} starts on port {port}")


def volumes_on(cluster: Cluster, host: str, stack: str) -> list[str]:
    return [name for name in cluster.pyswarm("volume", "ls", "-q", on=host).split() if name.startswith(f"{stack}_")]


def write_project(developer: Developer, **project: object) -> None:
    developer.write({"compose.yaml": json.dumps(project)})


def test_the_volumes_of_images_survive_updates_and_a_power_cut_until_they_are_removed(
    cluster: Cluster, developer: Developer
) -> None:
    stack, image = developer.name, push_to_lab(cluster.lab, busybox_image(Volumes={"/data": {}}), "database:1")
    developer.write({"Dockerfile": f"FROM {BUSYBOX}\nVOLUME /data\n"})

    def up(version: str) -> None:
        common = {
            "command": ["sh", "-c", COUNT_STARTS],
            "environment": {"VERSION": version},
            "restart": "always",
            "stop_signal": "SIGKILL",
            "deploy": {"placement": {"constraints": ["node.hostname==w1"]}},
        }
        pulled, built = {"image": image, "ports": ["8000:80"]}, {"build": ".", "ports": ["8001:80"]}
        write_project(developer, services={"pulled": common | pulled, "built": common | built})
        result = developer.run("up")
        assert (result.returncode, "VOLUME" in result.stderr) == (0, False)

    def both_served(starts: int) -> None:
        served(developer, 8000, starts)
        served(developer, 8001, starts)

    up("1")
    up("1")
    up("2")
    both_served(2)
    cluster.lab.host("w1").kill()
    cluster.recover()
    both_served(3)

    developer.ok("down")
    cluster.lab.host("w1").kill()
    cluster.until(lambda: any(node["Status"] == "Down" for node in cluster.nodes()), "w1 to be down")
    assert "its node w1 is down" in developer.fails("down", "--volumes", "--yes")
    cluster.recover()
    cluster.until(lambda: len(volumes_on(cluster, "w1", stack)) == 2, "the runtime of w1 to list both volumes")
    developer.ok("down", "--volumes", "--yes")
    assert not volumes_on(cluster, "w1", stack)
    assert f"w1/{stack}_pulled-data-" in cluster.pyswarm("audit")
    up("2")
    both_served(1)


def test_services_that_share_volumes_start_and_move_together(cluster: Cluster, developer: Developer) -> None:
    stack = developer.name

    def service(*volumes: str, command: str = "exec sleep 1000", **more: object) -> dict[str, object]:
        return {"image": BUSYBOX, "command": ["sh", "-c", command], "stop_signal": "SIGKILL", "volumes": volumes} | more

    def hosts() -> dict[str, int]:
        return by_host([task for name in ("first", "web", "last") for task in cluster.running(f"{stack}_{name}")])

    services = {
        "first": service("cache:/cache:ro", deploy={"replicas": 2}),
        "web": service("cache:/cache", "data:/data", command=COUNT_STARTS, ports=["8000:80"], depends_on=["first"]),
        "last": service("data:/data", "media:/media", depends_on=["web"]),
    }
    volumes = {"cache": {}, "data": {}, "media": {"external": True, "name": f"{stack}_media"}}
    pinned = services["last"] | {"deploy": {"placement": {"constraints": ["node.hostname==w1"]}}}
    write_project(developer, services=services | {"last": pinned}, volumes=volumes)
    developer.ok("up")
    assert hosts() == {"w1": 4}

    write_project(developer, services=services, volumes=volumes)
    developer.ok("up")
    cluster.pyswarm("volume", "move", f"{stack}_cache", "--to", "m1")
    served(developer, 8000, 2)
    cluster.until(lambda: hosts() == {"m1": 4}, "all tasks to follow their volumes")
    developer.ok("down")
    developer.ok("up")
    served(developer, 8000, 3)
    assert hosts() == {"m1": 4}

    assert "not one of your stacks" in developer.fails("down", "--volumes", "--yes", "--name", "bank")
    developer.ok("down")
    assert f"Kept volume {stack}_media on m1" in developer.ok("down", "--volumes", "--name", stack)
    assert volumes_on(cluster, "m1", stack) == [f"{stack}_media"]
    developer.ok("up")
    served(developer, 8000, 1)
