"""Scheduled snapshots are taken and expire in a real pool, which then fills up and is reported before writes fail."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import new_lab
from lib.volumes.volume_lab import cluster_status

from pyswarm.deploy.lab.lab import records

pytestmark = pytest.mark.exhaustive

FILL = "dd if=/dev/zero of=/logs/a bs=1M count=840 conv=fsync"

STACK = """
services:
  db:
    image: {image}
    volumes: ["data:/data"]
    deploy: {{placement: {{constraints: [node.hostname==w1]}}}}
  logger:
    image: {image}
    volumes: ["logs:/logs"]
    deploy: {{placement: {{constraints: [node.hostname==w1]}}}}
volumes:
  data:
    driver: cluster
    driver_opts: {{snapshot-schedule: "* * * * *", snapshot-keep: last=1}}
  logs:
    driver: cluster
    driver_opts: {{limit-bytes: {limit}}}
"""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """The disk of w1 has room for a pool of 1 GiB, and none for it to grow."""
    with new_lab(managers=1, workers=1) as lab:
        lab.start_network()
        cluster, host = Cluster(lab), lab.boot("w1")
        cluster.until(lambda: "ID" in cluster.pyswarm("images", on="w1"), "the runtime of w1")
        disk, var = str(host.state / "disk.img"), host.state / "var"
        host.run("mkfs.ext4", "-q", "-m", "0", disk, "1400M")
        host.run("mount", "-o", "loop", disk, str(var))
        host.run("mkdir", "-p", str(var / "lib/pyswarm"), str(var / "log/pyswarm"))
        pid = daemon_pid(host, "pyswarm-runtime")
        host.run("kill", "-KILL", str(pid))  # its successor starts on the new disk
        cluster.until(lambda: daemon_pid(host, "pyswarm-runtime") != pid, "the runtime to restart")
        lab.form_cluster()
        yield cluster


def run(cluster: Cluster, *words: str) -> str:
    """Return both outputs of a command, whatever its exit status."""
    done = cluster.lab.host("m1").run("pyswarm", *words, check=False, timeout_seconds=120)
    print(f"$ pyswarm {' '.join(words)}\n{done.stdout}{done.stderr}[{done.returncode}]", flush=True)
    return done.stdout + done.stderr


def snapshots(cluster: Cluster) -> dict[str, str]:
    """Return the ids of the snapshots by their details."""
    rows = records(cluster.pyswarm("volume", "history", "--no-trunc", "--format", "json", "shop_data"))
    return {row["Details"]: row["ID"] for row in rows}


@pytest.mark.timeout(420)
def test_scheduled_snapshots_expire_and_a_filling_pool_is_reported(cluster: Cluster, tmp_path: Path):
    stack, image = tmp_path / "shop.yaml", cluster.web_image("1")
    stack.write_text(STACK.format(image=image, limit="5G"))
    assert "converged" in run(cluster, "stack", "deploy", "-c", str(stack), "shop")
    _check_snapshots(cluster)
    # With the schedule off: in a pool without unallocated space, a snapshot makes it grow, or fails.
    _check_filling(cluster)

    assert "every write fails" in cluster.refused("volume", "update", "--limit-bytes", "100M", "shop_logs", on="m1")
    stack.write_text(STACK.format(image=image, limit="100M"))
    assert "every write fails" in run(cluster, "stack", "plan", "-c", str(stack), "shop")
    cluster.pyswarm("service", "exec", "shop_logger", "sh", "-c", "rm /logs/a && sync /logs")
    cluster.until(lambda: not cluster_status(cluster, "shop_data").problems, "the pool to have room again", 90)


def _check_snapshots(cluster: Cluster) -> None:
    cluster.pyswarm("service", "exec", "shop_db", "sh", "-c", "echo first > /data/rows")
    cluster.until(lambda: "Took snapshot" in run(cluster, "volume", "snapshot", "shop_data", "mine"), "a snapshot")
    cluster.until(lambda: "scheduled" in snapshots(cluster), "a scheduled snapshot", 90)
    first = snapshots(cluster)["scheduled"]
    cluster.until(lambda: first not in snapshots(cluster).values(), "the scheduled snapshot to expire", 90)
    cluster.pyswarm("volume", "update", "-o", "snapshot-schedule=off", "shop_data")
    kept = snapshots(cluster)
    assert set(kept) == {"mine", "scheduled"}
    host = cluster.lab.host("w1")
    listing = ("sh", "-c", f"ls {host.state}/var/lib/pyswarm/runtime/pool/volumes/*/snapshots")
    cluster.until(lambda: first not in host.run(*listing).stdout, "the node to delete it")

    cluster.pyswarm("service", "exec", "shop_db", "rm", "/data/rows")
    assert "Restored" in run(cluster, "volume", "restore", "--yes", "shop_data", kept["scheduled"])
    read = ("service", "exec", "shop_db", "cat", "/data/rows")
    cluster.until(lambda: cluster.pyswarm(*read) == "first\n", "the rows of the scheduled snapshot")
    assert "Saved Copies" in run(cluster, "system", "df", "--nodes")


def _check_filling(cluster: Cluster) -> None:
    assert not cluster_status(cluster, "shop_data").problems
    cluster.pyswarm("service", "exec", "shop_logger", "sh", "-c", FILL)
    cluster.until(lambda: "shop_logs (8" in str(cluster_status(cluster, "shop_data").problems), "the pool's problem")
    cluster.pyswarm("service", "exec", "shop_db", "sh", "-c", "echo second >> /data/rows && sync /data/rows")
    (volume,) = json.loads(run(cluster, "volume", "inspect", "shop_data"))
    assert [problem["Kind"] for problem in volume["Status"]["Problems"]] == ["space"]
    assert run(cluster, "volume", "ls", "--pools").splitlines()[1].split()[:2] == ["w1", "low"]
    assert "shop_data: its pool on node w1 is" in run(cluster, "volume", "ls", "--cluster")
    assert "Cause: its pool on node w1 is" in run(cluster, "doctor")
    assert "this node's pool for cluster volumes is" in cluster.pyswarm("doctor", on="w1")
    events = ("events", "--since", "10m", "--until", "0s", "--filter", "type=volume")
    cluster.until(lambda: "problem.raised=space" in run(cluster, *events), "the event")
