"""Deploys on nodes with small disks of their own: what is freed and when, and whether the figures are true."""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs.machine_room import Site
from lib.labs.startup import new_lab
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]

MB = 10**6
LAYER_BYTES = 12 * MB
COMPOSE = """
services:
  web:
    build: .
    ports: ["8000:80"]
    volumes: ["./config:/www/config"]
    stop_signal: SIGKILL
    healthcheck: {test: [CMD, "true"], interval: 1s}
    deploy: {placement: {constraints: [node.hostname==w1]}}
"""


@pytest.fixture
def site() -> Iterator[Site]:
    with new_lab(managers=1, workers=1) as lab:
        lab.start_network()
        site = Site(lab)
        for name in lab.hosts:
            site.switch_on_with_a_small_disk(name)
        # The lab cannot see from outside what is on these disks, and so whether a host has joined.
        site.do("m1", "init", "--advertise-addr", lab.host("m1").address)
        token = site.do("m1", "join-token", "-q", "worker").strip()
        site.do("w1", "join", "--token", token, f"{lab.host('m1').address}:2377")
        push_to_lab(lab, busybox_image(), "busybox:1")
        site.do("m1", "update", "--task-history-limit=1")
        yield site


@pytest.fixture
def developer(site: Site, tmp_path: Path) -> Developer:
    developer = Developer(site, tmp_path / "home", "shop")
    dockerfile = f'FROM {BUSYBOX}\nCOPY www /www\nCMD ["httpd", "-f", "-h", "/www"]\n'
    developer.write({"compose.yaml": COMPOSE, "Dockerfile": dockerfile, "config/settings.ini": "mine"})
    return developer


def deploy(developer: Developer, version: int, layer_bytes: int = LAYER_BYTES) -> str:
    developer.write({"www/index.html": str(version)})
    (developer.folder / "www/blob").write_bytes(os.urandom(layer_bytes))
    result = developer.run("up", "-d")
    assert result.returncode == 0, result.stderr
    assert developer.get(developer.url(8000)) == str(version)
    return result.stdout + result.stderr


def free_bytes(site: Site, name: str) -> int:
    host = site.lab.host(name)
    blocks, block_bytes = host.run("stat", "-f", "-c", "%a %S", str(host.state / "var")).stdout.split()
    return int(blocks) * int(block_bytes)


def fill(site: Site, name: str, *, leaving_bytes: int) -> None:
    host = site.lab.host(name)
    host.run("rm", "-f", f"{host.state}/var/ballast")
    host.run("fallocate", "-l", str(free_bytes(site, name) - leaving_bytes), f"{host.state}/var/ballast")


def figure(text: str, after: str = "Total reclaimed space: ") -> float:
    number, unit = re.search(rf"{after}([\d.]+)([kM]?)B", text).groups()
    return float(number) * {"": 1, "k": 1000, "M": MB}[unit]


def cluster_images(site: Site) -> list[dict[str, str]]:
    rows = map(json.loads, site.pyswarm("image", "ls", "--cluster", "--format", "json").splitlines())
    return [row for row in rows if row["Repository"] == "shop_web"]


def test_prunes_free_replaced_images_and_their_figures_match_the_file_system(site: Site, developer: Developer) -> None:
    for version in range(5):
        deploy(developer, version)
    site.until(lambda: len(cluster_images(site)) <= 3, "the cluster to drop replaced images", 120)
    tags = site.do("w1", "image", "ls", "shop_web", "--format", "{{.Tag}}").split()
    assert sorted(tags) == ["<none>"] * 4 + ["latest"]
    assert "needs the role admin" in developer.fails("system", "prune", "--nodes")

    # On the build node, the cache has every image's layers.
    promised = figure(site.type("w1", "system", "df").stderr, "would free ")
    before = free_bytes(site, "w1")
    claimed = figure(site.do("w1", "image", "prune", "-af"))
    assert claimed == pytest.approx(free_bytes(site, "w1") - before, abs=MB)
    claimed += figure(site.do("w1", "system", "prune", "--safe"))
    assert promised == pytest.approx(claimed, abs=MB)
    assert claimed == pytest.approx(free_bytes(site, "w1") - before, abs=MB)
    assert claimed >= 2 * LAYER_BYTES

    site.lab.kill("w1")
    site.until(lambda: "Down" in site.pyswarm("node", "ls"), "w1 to be down")
    before, pruned = free_bytes(site, "m1"), site.type("m1", "system", "prune", "--nodes")
    assert (pruned.returncode, "cannot prune w1" in pruned.stderr) == (1, True)
    assert figure(pruned.stdout) == pytest.approx(free_bytes(site, "m1") - before, abs=MB)
    assert figure(pruned.stdout) >= 2 * LAYER_BYTES
    print(f"w1: promised {promised}, claimed {claimed}; m1: freed {free_bytes(site, 'm1') - before}")


def test_deploys_succeed_while_another_node_has_room_and_spare_copies_leave_the_reserve(
    site: Site, developer: Developer
) -> None:
    def conditions() -> dict[str, str]:
        return {node["Hostname"]: node["Conditions"] for node in site.nodes()}

    deploy(developer, 0, MB)
    # Above the reserve, but too little for the context and its layer.
    fill(site, "w1", leaving_bytes=38 * MB)
    assert "w1 ran out of disk space; trying again" in deploy(developer, 1, 20 * MB)

    fill(site, "w1", leaving_bytes=20 * MB)
    site.until(lambda: conditions()["w1"] == "DiskLow", "w1 to be short of space")
    assert "ran out of disk space" not in deploy(developer, 2, MB)

    fill(site, "w1", leaving_bytes=120 * MB)
    site.do("m1", "system", "prune", "--nodes")
    fill(site, "m1", leaving_bytes=24 * MB)
    site.until(lambda: conditions() == {"m1": "DiskLow", "w1": ""}, "only m1 to be short of space")
    for version in (3, 4):
        deploy(developer, version)
    assert free_bytes(site, "m1") > 22 * MB

    developer.ok("stack", "rollback", "shop")
    assert (developer.get(developer.url(8000)), developer.get(developer.url(8000, "/config/settings.ini"))) == (
        "3",
        "mine",
    )


@pytest.mark.parametrize("volumes", [[], ["/data"]], ids=["start-first", "with a volume"])
def test_a_recreation_frees_a_disk_that_a_containers_files_have_filled(
    site: Site, developer: Developer, volumes: list[str]
) -> None:
    service = {
        "image": BUSYBOX,
        "command": ["httpd", "-f"],
        "stop_signal": "SIGKILL",
        "healthcheck": {"test": ["CMD", "true"], "interval": "1s"},
        "ports": ["8000:80"],
        "volumes": volumes,
        "deploy": {"placement": {"constraints": ["node.hostname==w1"]}},
    }
    developer.write({"compose.yaml": json.dumps({"services": {"web": service}})})
    developer.ok("up")
    before = free_bytes(site, "w1")
    developer.run("compose", "exec", "-T", "web", "dd", "if=/dev/zero", "of=/ballast", "bs=4k")
    site.until(lambda: any("Disk" in node["Conditions"] for node in site.nodes()), "w1 to report its disk", 90)

    developer.ok("up", "--force-recreate", "--wait-timeout=60s")
    site.until(lambda: free_bytes(site, "w1") > before - 5 * MB, "the files to be discarded")
    assert "ballast" not in developer.ok("compose", "exec", "-T", "web", "ls", "/")
