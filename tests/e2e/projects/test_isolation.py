"""User namespaces, layer limits and quotas with real programs, on the lab of `pyswarm up`."""

import json
from functools import partial
from pathlib import Path

import pytest
from lib.applications.awkward_app import IMAGE
from lib.applications.isolated_site import FIRST_MAPPED_ID, IsolatedSite
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]


def as_root(host, script: str) -> str:
    return host.run("bash", "-ec", script, timeout_seconds=300).stdout


@pytest.fixture(scope="module")
def target(project_cluster: Cluster):
    directory = project_cluster.lab.directory
    key = ("--key-file", str(directory / "isolation.key"))
    project_cluster.pyswarm("volume", "target", "create", *key, "isolation", str(directory / "isolation"))
    return "isolation"


@pytest.mark.parametrize("driver", ["local", "cluster"])
def test_a_site_is_backed_up_moved_and_switched_back(cluster: Cluster, target: str, driver: str) -> None:
    image = push_to_lab(cluster.lab, debian_image(IMAGE), "awkward:1")
    nodes = [partial(as_root, cluster.lab.host(name)) for name in ("m1", "w1")]
    address = cluster.lab.host("m1").address
    site = IsolatedSite(nodes, address, f"on-{driver}", image=image, driver=driver, port=8100)
    volume = f"{site.name}_data"

    def back_up_move_and_restore() -> None:
        neighbour = ("run", "--rm", "--userns=auto", BUSYBOX, "cat", "/proc/self/uid_map")
        assert FIRST_MAPPED_ID < int(cluster.pyswarm(*neighbour).split()[1]) != site.first_id()
        site.pyswarm("volume", "backup", volume, "--target", target)
        site.write_row(3)
        (task,) = cluster.running(f"{site.name}_db")
        site.pyswarm("volume", "move", volume, "--to", "w1" if task.host == "m1" else "m1")
        site.check_rows(1, 2, 3)
        site.pyswarm("volume", "restore", "--yes", volume)
        site.check_rows(1, 2)

    try:
        site.switch_on_and_off(back_up_move_and_restore)
    finally:
        cluster.pyswarm("stack", "rm", site.name)


def test_one_scope_fills_its_disk_memory_and_quota_while_another_answers_and_deploys(
    cluster: Cluster, developer: Developer, tmp_path: Path
) -> None:
    def deploy_site(version: str) -> None:
        command = ["sh", "-c", f"echo {version} > /tmp/index.html; exec httpd -f -p 80 -h /tmp"]
        web = {"image": BUSYBOX, "command": command, "ports": ["8002:80"], "init": True, "userns_mode": "auto"}
        developer.write({"compose.yaml": json.dumps({"services": {"web": web}})})
        developer.ok("up")
        assert developer.get(developer.url(8002)) == f"{version}\n"

    deploy_site("v1")
    noisy = Developer(cluster, tmp_path / "other", "noisy")
    limits = ("--quota-tasks=4", "--quota-memory=256M", "--default-memory-limit=64M", "--default-layer-limit=64M")
    cluster.pyswarm("user", "update", "dev-noisy", "--require-userns", *limits)
    scripts = {
        "disk": "cat /dev/zero > /fill; exec sleep 100000",
        "inodes": "mkdir /many; cd /many; seq 1000000 | xargs touch 2>&1 | head -1; exec sleep 100000",
        "memory": "tail /dev/zero",
    }
    services = {name: {"image": BUSYBOX, "command": ["sh", "-c", s], "init": True} for name, s in scripts.items()}
    noisy.write({"compose.yaml": json.dumps({"services": services})})
    try:
        noisy.ok("stack", "deploy", "--detach", "-c", "compose.yaml", "noisy")
        for name in ("disk", "inodes"):
            logs = partial(noisy.run, "service", "logs", f"noisy_{name}")
            cluster.until(lambda logs=logs: "No space left" in (done := logs()).stdout + done.stderr, f"{name}: ENOSPC")
        cluster.until(lambda: "memory" in noisy.run("why", "noisy_memory").stdout.replace("noisy_memory", ""), "a kill")
        cluster.until(lambda: "writable layer" in noisy.run("why", "noisy_disk").stdout, "the full layer")
        assert "quota" in noisy.fails("service", "scale", "noisy_disk=1000000")
        assert "quota" in noisy.fails("service", "update", "--limit-memory=1G", "noisy_memory")
        assert "user namespace" in noisy.fails("service", "update", "--userns=host", "noisy_disk")

        first_ids = {
            user.ok("service", "exec", service, "cat", "/proc/self/uid_map").split()[1]
            for user, service in ((noisy, "noisy_disk"), (developer, f"{developer.name}_web"))
        }
        assert len(first_ids - {"0"}) == 2
        assert developer.get(developer.url(8002)) == "v1\n"
        deploy_site("v2")
    finally:
        noisy.ok("stack", "rm", "noisy")


def test_finished_runs_leave_the_quota(cluster: Cluster, developer: Developer) -> None:
    cluster.pyswarm("user", "update", f"dev-{developer.name}", "--quota-tasks=2")
    developer.write({"compose.yaml": json.dumps({"services": {"job": {"image": BUSYBOX}}})})
    for _ in range(4):
        developer.ok("compose", "run", "job", "true")


def test_what_a_scope_leaves_on_disk_raises_an_alert_and_stops_its_growth(
    cluster: Cluster, developer: Developer
) -> None:
    def await_excess(expected: bool) -> None:
        cluster.until(lambda: ("(exceeded)" in developer.ok("whoami")) is expected, "a measurement", timeout_seconds=90)
        assert ("disk quota" in developer.run("alerts").stdout) is expected

    cluster.pyswarm("user", "update", f"dev-{developer.name}", "--quota-disk=96M", "--default-layer-limit=32M")
    web = {"image": BUSYBOX, "command": "sleep 100000", "init": True, "volumes": ["./app:/app"]}
    web["healthcheck"] = {"test": "true", "interval": "1s"}
    developer.write({"compose.yaml": json.dumps({"services": {"web": web}}), "app/index.html": ""})
    developer.ok("up")
    service = f"{developer.name}_web"
    update = ("service", "update", "--detach", service)

    developer.ok("service", "exec", service, "dd", "if=/dev/zero", "of=/app/fill", "bs=1M", "count=120")
    await_excess(True)
    assert "data ls" in developer.fails(*update, "--storage-opt=size=48M")
    developer.ok("service", "exec", service, "rm", "/app/fill")
    await_excess(False)
    assert "--quota-disk" in developer.fails(*update, "--log-driver=json-file", "--log-opt=max-size=100g")

    restarts = ("--restart-condition=any", "--restart-delay=1s", "--update-failure-action=continue")
    developer.ok(*update, *restarts, "--args=dd if=/dev/zero of=/fill bs=1M")
    cluster.until(lambda: developer.ok("service", "ps", service).count("writable layer") > 3, "four full layers")
    await_excess(True)
    developer.ok(*update, "--args=sleep 100000")
    await_excess(False)
