"""Updates under a constant load: of a service's image, and of pyswarm itself, one node after the other."""

import json
import signal
import subprocess
import sys
from collections import Counter
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from lib.labs import http_load, observe
from lib.labs.cluster import REGISTRY, SERVICE, Cluster, daemon_pid

from pyswarm.deploy.lab import demo
from pyswarm.deploy.lab.machine import LabHost

pytestmark = pytest.mark.thorough

REPLICAS = 6
PARALLELISM = 2


@pytest.mark.journey("services")
def test_a_rolling_update_replaces_every_replica_in_order_and_keeps_enough_running(web: Cluster, record_property):
    image = web.web_image("2")
    load = _load(web)
    manager = web.lab.host("m1")
    socket = str(manager.state / "run/pyswarm/manager.sock")
    observer = manager.popen(sys.executable, observe.__file__, socket, SERVICE)
    try:
        assert observer.stdout is not None
        seen = [json.loads(observer.stdout.readline())]
        web.pyswarm(
            *("service", "update", "--image", image, "--update-parallelism", str(PARALLELISM)),
            *("--update-monitor", "1s", SERVICE),
            on="m1",
            timeout_seconds=120,
        )
    finally:
        _terminate(observer)
        _terminate(load)
    seen += [json.loads(line) for line in observer.stdout.read().splitlines()]
    report = _report(load)
    record_property("http_requests", report["requests"])
    record_property("http_failed", len(report["failed"]))

    assert {r.image for r in web.running()} == {image}
    assert len(web.running()) == REPLICAS
    # Each new task went to one of the emptiest hosts.
    assert sorted(Counter(r.host for r in web.running()).values()) == [1, 1, 1, 1, 2]
    assert min(s["running"] for s in seen) >= REPLICAS - PARALLELISM
    assert _order(seen) == sorted(_order(seen)), "slots were not updated in ascending order"
    assert len(_order(seen)) == REPLICAS
    assert report["failed"] == []
    # Requests were sent throughout and none hung: both the old and the new version answered.
    assert report["requests"] > 50
    assert set(report["pages"]) == {"1", "2"}
    assert image.startswith(REGISTRY)


def test_containers_keep_serving_while_every_nodes_daemons_restart(web: Cluster):
    before = {host.name: web.containers(host) for host in web.up()}
    load = _load(web)
    try:
        for host in web.up():
            _restart(web, host)
    finally:
        _terminate(load)
    report = _report(load)
    assert {host.name: web.containers(host) for host in web.up()} == before
    assert report["failed"] == []
    assert report["requests"] > 50


def _restart(web: Cluster, host: LabHost) -> None:
    """Do what `systemctl restart pyswarmd` does, and wait as the operators' guide describes."""
    pids = [daemon_pid(host, daemon) for daemon in ("pyswarm-runtime", "pyswarm-worker")]
    host.run("kill", *host.run("pgrep", "--full", "pyswarm.worker.node").stdout.split())

    def is_back() -> bool:
        again = [daemon_pid(host, daemon) for daemon in ("pyswarm-runtime", "pyswarm-worker")]
        return not set(again) & set(pids) and "(3 of 3 managers in reach" in web.pyswarm("raft", "status")

    web.until(is_back, f"{host.name} to be back")


def _load(web: Cluster) -> subprocess.Popen[str]:
    addresses = [host.address for host in web.up()]
    load = subprocess.Popen(
        web.lab.switch.command(sys.executable, http_load.__file__, str(demo.PORT), *addresses),
        stdout=subprocess.PIPE,
        text=True,
    )
    assert load.stdout is not None
    assert load.stdout.readline() == "started\n"
    return load


def _report(load: subprocess.Popen[str]) -> dict[str, Any]:
    """Return what the load saw, once it was terminated."""
    assert load.stdout is not None
    report: dict[str, Any] = json.loads(load.stdout.read())
    return report


def _order(samples: list[dict]) -> list[int]:
    """The slots in the order in which a task of the new version was wanted for them."""
    order: list[int] = []
    for before, after in pairwise(samples):
        fresh = [
            int(slot) for slot, version in after["wanted"].items() if version > before["wanted"].get(slot, version)
        ]
        order += sorted(slot for slot in fresh if slot not in order)
    return order


def _terminate(process: subprocess.Popen[str]) -> None:
    """nsenter does not hand signals on to a process in another pid namespace's first child, so address the child."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    for pid in children or [str(process.pid)]:
        subprocess.run(["kill", f"-{signal.SIGTERM.value}", pid], check=False)
    try:
        process.wait(timeout=10)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
