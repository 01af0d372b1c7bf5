"""Autolock: a rebooted manager needs the unlock key, managers follow key rotation, and a copied disk is useless."""

import json
from collections.abc import Iterator

import pytest
from lib.labs.cluster import REGISTRY, Cluster, daemon_pid

pytestmark = pytest.mark.thorough

FIRST, SECOND = "w2", "w1"


@pytest.fixture
def locked(cluster: Cluster) -> Iterator[Cluster]:
    """Two lab machines taken out of the cluster. They rejoin the lab's cluster as workers afterwards."""
    left = [node["ID"] for node in cluster.nodes() if node["Hostname"] in (FIRST, SECOND)]
    for name in (FIRST, SECOND):
        cluster.lab.host(name).run("pyswarm", "leave", timeout_seconds=60)
    yield cluster
    token = cluster.pyswarm("join-token", "-q", "worker", on="m1").strip()
    for name in (FIRST, SECOND):
        host = cluster.lab.host(name)
        host.run("pyswarm", "leave", "--force", check=False, timeout_seconds=60)
        host.run("pyswarm", "join", "--token", token, f"{cluster.lab.host('m1').address}:2377", timeout_seconds=60)
    # Remove by id, whatever their state is by now: the new nodes have the same names.
    for node_id in left:
        cluster.pyswarm("node", "rm", "--force", node_id, on="m1")


def restarted(cluster: Cluster, name: str) -> None:
    """Cut the power, boot, and wait until the manager reports that it is locked."""
    cluster.lab.kill(name)
    cluster.lab.boot(name)
    cluster.until(lambda: cluster.info(on=name)["LocalNodeState"] == "locked", f"{name} to be locked")


def unlocked(cluster: Cluster, name: str, key: str) -> bool:
    done = cluster.lab.host(name).run("sh", "-c", f"echo {key} | pyswarm unlock", check=False, timeout_seconds=60)
    assert done.returncode == 0 or (done.returncode == 1 and "does not open this manager's state" in done.stderr)
    return done.returncode == 0


@pytest.mark.journey("autolock")
def test_managers_need_the_unlock_key_after_a_reboot_and_follow_its_rotation(locked: Cluster):
    first, second = locked.lab.host(FIRST), locked.lab.host(SECOND)
    output = locked.pyswarm("init", "--autolock", "--advertise-addr", first.address, on=FIRST)
    old = locked.pyswarm("unlock-key", "-q", on=FIRST).strip()
    assert f"\n    {old}\n" in output
    token = locked.pyswarm("join-token", "-q", "manager", on=FIRST).strip()
    locked.pyswarm("join", "--token", token, f"{first.address}:2377", on=SECOND)
    assert sorted(locked.managers_of(SECOND)) == sorted([FIRST, SECOND])

    # pyswarmd holds the key, so it can restart the daemon alone.
    before = daemon_pid(second, "pyswarm-manager")
    second.run("kill", "-9", str(before))
    locked.until(lambda: daemon_pid(second, "pyswarm-manager") != before, "another manager daemon")
    locked.until(lambda: len(locked.managers_of(SECOND)) == 2, "the manager to answer")

    # A manager that joins has its key wrapped from the start; a locked one reports that and does not participate.
    restarted(locked, SECOND)
    assert "`pyswarm unlock`" in locked.refused("node", "ls", on=SECOND)
    wrong = f"{old[:-2]}{'A' if old[-2] != 'A' else 'B'}{old[-1]}"
    assert not unlocked(locked, SECOND, wrong)
    assert locked.info(on=SECOND)["LocalNodeState"] == "locked"
    assert unlocked(locked, SECOND, old)
    locked.until(lambda: len(locked.managers_of(SECOND)) == 2, "the unlocked manager to answer")

    new = locked.pyswarm("unlock-key", "--rotate", "-q", on=SECOND).strip()
    assert new != old
    for name in (FIRST, SECOND):
        locked.until(
            lambda name=name: "rewrapped this manager's keys" in locked.log(name, "pyswarm-manager"),
            f"{name} to rewrap",
        )
    restarted(locked, FIRST)
    assert not unlocked(locked, FIRST, old)
    assert unlocked(locked, FIRST, new)
    locked.until(lambda: len(locked.managers_of(FIRST)) == 2, "the first manager to answer")

    for host in (first, second):
        written = [f.read_bytes() for f in host.state.rglob("*") if f.is_file() and "pyswarm" in str(f)]
        assert not [content for content in written if old.encode() in content or new.encode() in content]
    assert json.loads(locked.pyswarm("info", "--format", "json", on=FIRST))["LocalNodeState"] == "active"

    # One of two that leaves has itself taken out of the group first, so the other has a quorum alone.
    second.run("pyswarm", "leave", "--force", timeout_seconds=60)
    locked.until(lambda: locked.managers_of(FIRST) == [FIRST], "the first manager to go on alone")


@pytest.fixture
def turned_on(web: Cluster) -> Iterator[tuple[Cluster, str]]:
    """The lab's own cluster, autolocked while it runs, with its unlock key."""
    web.pyswarm("update", "--autolock")
    key = web.pyswarm("unlock-key", "-q").strip()
    yield web, key
    for name in [host.name for host in web.up() if web.info(on=host.name)["LocalNodeState"] == "locked"]:
        assert unlocked(web, name, key)
    web.pyswarm("update", "--autolock=false")


def test_a_locked_managers_disk_grants_no_manager_access_and_its_node_keeps_working(turned_on: tuple[Cluster, str]):
    cluster, key = turned_on
    other = cluster.leader()
    robbed, *_ = (name for name in cluster.managers() if name != other)
    # Its certificate's key was stored unencrypted before autolock was enabled.
    cluster.until(lambda: "certificate is renewed" in cluster.log(robbed, "pyswarm-manager"), "another certificate")
    restarted(cluster, robbed)

    status, output = cluster.list_nodes_with(cluster.certificates(robbed), on="w1", to=other)
    assert status != 0
    assert "a worker may not make this request" in output

    def shown() -> dict[str, str]:
        return next(node for node in cluster.nodes(on=other) if node["Hostname"] == robbed)

    cluster.until(lambda: shown()["ManagerStatus"] == "Unreachable", "the others to miss the manager")
    cluster.until(lambda: shown()["Status"] == "Ready", "its agent to go on with the others")
    # Succeeds when the task runs there.
    there = ["--constraint", f"node.hostname=={robbed}", f"{REGISTRY}/web:1"]
    cluster.pyswarm("service", "create", "--name", "there", *there, on=other)
    cluster.pyswarm("service", "rm", "there", on=other)

    assert unlocked(cluster, robbed, key)
    cluster.until(lambda: shown()["ManagerStatus"] == "Reachable", "the unlocked manager to take part")
    assert sorted(cluster.managers_of(robbed)) == sorted(cluster.managers())
