"""A worker of release 0.4, which has neither kept files nor merge states, under a manager of this version."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs import release
from lib.labs.cluster import Cluster
from lib.labs.startup import new_lab
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

from pyswarm.proto.paths import NodePaths

RELEASE = "6106a13d"

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def mixed_cluster() -> Iterator[Cluster]:
    with new_lab(managers=1, workers=1) as lab:
        release.install(release.built(RELEASE), lab.host("w1"))
        lab.start_network()
        lab.form_cluster()
        push_to_lab(lab, busybox_image(), "busybox:1")
        yield Cluster(lab)


def write_project(developer: Developer, version: str, *, node: str, **mount: str) -> None:
    web = {
        "image": BUSYBOX,
        "command": "sh -c 'echo row >> /config/db; exec httpd -f'",
        "volumes": [{"type": "bind", "source": "./config", "target": "/config", **mount}],
        "stop_grace_period": "0s",
        "deploy": {"update_config": {"monitor": "1s"}, "placement": {"constraints": [f"node.hostname=={node}"]}},
    }
    developer.write({"compose.yaml": json.dumps({"services": {"web": web}}), "config/settings": version})


def test_the_merge_state_is_not_moved_to_it_and_its_restore_has_the_data(
    mixed_cluster: Cluster, tmp_path: Path
) -> None:
    cluster, developer, volume = mixed_cluster, Developer(mixed_cluster, tmp_path / "home", "blog"), "blog_dir.config"
    m1, w1 = (NodePaths(cluster.lab.host(name).state).volumes for name in ("m1", "w1"))
    write_project(developer, "one", node="m1")
    developer.ok("up")
    target, state = cluster.lab.directory / "backups", (m1 / volume / "merge-state").read_bytes()
    target.mkdir()
    cluster.pyswarm("volume", "target", "create", f"--key-file={target}.key", "nas", str(target), timeout_seconds=120)
    cluster.pyswarm("volume", "backup", volume, timeout_seconds=120)
    developer.ok("down")

    assert "too old" in cluster.refused("volume", "move", volume, "--to", "w1", on="m1")
    for name, node in (("here", "m1"), ("there", "w1")):
        cluster.pyswarm("volume", "restore", volume, "--as", name, "--to", node, "--yes", timeout_seconds=120)
    assert [(m1 / name / "merge-state").read_bytes() for name in (volume, "here")] == [state, state]
    assert ((w1 / "there/_data/db").read_text(), (w1 / "there/merge-state").exists()) == ("row\n", False)


def test_its_private_copies_are_a_question_unless_it_is_down(mixed_cluster: Cluster, tmp_path: Path) -> None:
    cluster, developer = mixed_cluster, Developer(mixed_cluster, tmp_path / "home", "shop")
    write_project(developer, "one", node="w1", **{"x-pyswarm": "files"})
    developer.ok("up")
    write_project(developer, "two", node="m1", **{"x-pyswarm": "files"})
    for command in ("up", "down"):
        assert "--discard-writes" in developer.fails(command)
    assert developer.ok("volume", "kept", "ls", "-q") == ""
    cluster.lab.host("w1").kill()
    cluster.until(lambda: any(node["Status"] == "Down" for node in cluster.nodes()), "w1 to be down")
    result = developer.run("up")
    assert (result.returncode, "its node w1 is down" in result.stderr) == (0, True)
