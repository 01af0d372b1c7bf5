"""`up` at each stage of an upgrade from the last release, and that release's clients on what `up` has deployed."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.docker_api.docker_hosts import DEBIANS_CLIENT
from lib.images.debian_image import push_to_lab
from lib.labs import release
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

from pyswarm.proto.paths import NodePaths

RELEASE = "f4c4e27c"
SERVER = {"image": BUSYBOX, "command": "httpd -f -h /site", "stop_grace_period": "0s"}
FEATURES: dict[str, dict[str, Any]] = {
    "build": {"build": "."},
    "merged files": {"volumes": ["./site:/site"]},
    "private copy": {"volumes": [{"type": "bind", "source": "./copy", "target": "/copy", "x-pyswarm": "files"}]},
    "data": {"volumes": ["./data:/data"]},
    "single node": {"volumes": [{"type": "volume", "source": "rows", "target": "/rows", "x-single-node": True}]},
    "seed": {"volumes": [{"type": "volume", "source": "tools", "target": "/tools", "x-seed": BUSYBOX}]},
    "loopback": {"ports": ["127.0.0.1:8001:80"]},
}
MOUNTS = [mount for keys in FEATURES.values() for mount in keys.get("volumes", ())]
EVERYTHING = FEATURES["build"] | FEATURES["loopback"] | {"volumes": MOUNTS}

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def old() -> Path:
    return release.built(RELEASE)


@pytest.fixture
def old_cluster(old: Path) -> Iterator[Cluster]:
    with formed_lab(managers=2, workers=1, version=old) as lab:
        push_to_lab(lab, busybox_image(), "busybox:1")
        yield Cluster(lab)


def test_up_during_an_upgrade(old_cluster: Cluster, old: Path, tmp_path: Path) -> None:
    cluster, new = old_cluster, release.importable(release.REPOSITORY, tmp_path / "new")
    developer = Developer(cluster, tmp_path / "home", "shop")
    developer.write(
        {"Dockerfile": f"FROM {BUSYBOX}\n", "site/index.html": "page\n", "copy/a": "a", "data/rows": "first\n"}
    )
    check_up_is_refused(developer, new)
    release.upgrade(new, cluster, "m1")
    cluster.recover()
    while cluster.leader() != "m1":  # only a new leader could store what the old manager cannot read
        cluster.lab.kill("m2")
        cluster.recover()
    check_up_is_refused(developer, new)
    release.upgrade(new, cluster, "m2")
    cluster.recover()

    write_project(developer, EVERYTHING | {"deploy": {"replicas": 3}})
    cluster.until(lambda: developer.run("up", "--upload-data").returncode == 0, "format 4", 120)
    assert {task.host for task in cluster.running("shop_web")} in ({"m1"}, {"m2"})
    check_old_clients_keep_the_new_fields(cluster, old)
    developer.ok("down", "--volumes", "--yes")
    check_old_runtime_fails_closed(developer, new)


def write_project(developer: Developer, keys: dict[str, Any]) -> None:
    project = {"services": {"web": SERVER | keys}, "volumes": {"rows": {}, "tools": {}}}
    developer.write({"compose.yaml": json.dumps(project)})


def check_up_is_refused(developer: Developer, new: Path) -> None:
    for keys in FEATURES.values():
        write_project(developer, keys)
        assert "upgrade" in developer.fails("up", "--upload-data").lower()
        # The laptop may reach either manager, so ask m1 as well.
        up = (*release.command_line(new), "up", "--upload-data", "--file", str(developer.folder / "compose.yaml"))
        result = developer.cluster.lab.host("m1").run(*up, check=False)
        print(result.stderr)
        assert result.returncode == 1
        assert "upgrade" in result.stderr.lower()
    assert "upgrade" in developer.fails("build", "-t", "shop_web", ".").lower()
    for listing in (("service", "ls"), ("network", "ls", "--filter=name=shop"), ("image", "ls", "--cluster")):
        assert developer.cluster.pyswarm(*listing, "-q") == ""


def check_old_clients_keep_the_new_fields(cluster: Cluster, old: Path) -> None:
    def new_fields() -> tuple[object, object]:
        spec = json.loads(cluster.pyswarm("service", "inspect", "shop_web"))[0]["Spec"]
        mounts = spec["TaskTemplate"]["ContainerSpec"]["Mounts"]
        return sorted(mounts, key=lambda mount: mount["Target"]), spec["EndpointSpec"]["Ports"]

    host, before = cluster.lab.host("m1"), new_fields()
    assert all(name in str(before) for name in ("Writable", "SeedImage", "SingleNode", "tcp@127.0.0.1"))
    socket = f"unix://{NodePaths(host.state).docker_socket}"
    docker = (DEBIANS_CLIENT, "-H", socket, "--config", str(cluster.lab.directory))
    for client in (release.command_line(old), docker):
        assert "shop_web" in host.run(*client, "service", "ls").stdout
        result = host.run(*client, "service", "update", "-d", "--env-add=A=1", "shop_web", check=False)
        print(result.stderr)
        assert result.returncode == 0 if client == docker else "upgrade" in result.stderr.lower()
        assert new_fields() == before
        assert "merged from" in cluster.pyswarm("service", "inspect", "--pretty", "shop_web")


def check_old_runtime_fails_closed(developer: Developer, new: Path) -> None:
    cluster, host = developer.cluster, developer.cluster.lab.host("w1")
    runtime, agent = daemon_pid(host, "pyswarm-runtime"), daemon_pid(host, "pyswarm-worker")
    release.install(new, host)
    host.run("kill", str(agent))
    for mount in (
        {"type": "image", "source": BUSYBOX, "target": "/files"},
        {"type": "volume", "source": "rows", "target": "/rows", "x-seed": BUSYBOX},
    ):
        write_project(developer, {"volumes": [mount], "deploy": {"placement": {"constraints": ["node.hostname==w1"]}}})
        developer.ok("stack", "deploy", "-d", "-c", "compose.yaml", "shop")
        cluster.until(lambda: any("older than its agent" in t.error for t in cluster.replicas("shop_web")), "a refusal")
        assert cluster.running("shop_web") == []
        developer.ok("stack", "rm", "shop")
    for name in ("m1", "m2"):
        cluster.pyswarm("node", "update", "--availability=pause", name)
    assert "runtime on the build node is an older version" in developer.fails("build", "-t", "shop_web", ".")
    assert daemon_pid(host, "pyswarm-runtime") == runtime
