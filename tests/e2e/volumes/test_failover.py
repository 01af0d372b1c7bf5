"""A failover keeps what the standby's age promises, and the rows that it loses can be read from the old copy."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from lib.applications.postgres import RowWriter
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.volumes.volume_lab import Databases, SqliteRowWriter, cluster_status, volumes_api, wait_for_standby

from pyswarm.proto.v1 import volumes_pb2 as pb

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

VOLUMES = ("pg", "lite")


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=2) as lab:
        yield Cluster(lab)


@pytest.mark.parametrize("fault", ["power", "network", "sigstop"])
def test_the_old_node_returns_with_the_rows_that_a_failover_lost(cluster: Cluster, fault: str):
    lab, databases = cluster.lab, _databases(cluster, standby="20s")
    with databases.writing():
        old = databases.node()
        assert "volume move" in cluster.refused("volume", "failover", "--yes", "pg", on="m1")
        replicated = databases.acknowledged()
        cluster.pyswarm("volume", "snapshot", "pg", "before")
        wait_for_standby(cluster, "pg")
        databases.wait_for_rows("the standby's last round")
        if fault == "power":
            lab.kill(old)
        elif fault == "network":
            lab.host(old).partition()
        else:
            _signal_daemons(cluster, old, "STOP")
    everything = databases.acknowledged()
    _fail_over(databases, old)
    databases.check(replicated)
    assert everything[0] - databases.postgres.stored(), "the old copy has no rows of its own"

    if fault == "sigstop":
        _signal_daemons(cluster, old, "CONT")
    cluster.recover()
    cluster.until(lambda: all(_retained(cluster, name, old) for name in VOLUMES), "the old copies to be retained")
    assert not cluster.containers(lab.host(old))
    assert "diverged" in [problem.kind for problem in cluster_status(cluster, "pg").problems]
    wait_for_standby(cluster, "pg")
    cluster.pyswarm("volume", "verify", "pg", timeout_seconds=120)
    assert "before" in cluster.pyswarm("volume", "history", "pg")

    for name in VOLUMES:
        (copy_id,) = _retained(cluster, name, old)
        cluster.pyswarm("volume", "restore", name, copy_id, "--as", f"old-{name}", timeout_seconds=120)
    databases.mount("old-pg", "old-lite")
    assert databases.node() == old
    databases.check(everything)


def test_a_failover_after_a_clean_shutdown_loses_no_row(cluster: Cluster):
    databases = _databases(cluster, standby="1h")
    with databases.writing():
        old = cluster.lab.host(databases.node())
        cluster.until(lambda: cluster_status(cluster, "pg").HasField("standby_age_seconds"), "the first round")
        databases.wait_for_rows("the first round")
        # The ExecStop of pyswarm-containers.service.
        old.run("pyswarm-runtime", "--root", str(old.state), "--end-containers", "60", timeout_seconds=90)
        cluster.lab.kill(old.name)
    _fail_over(databases, old.name)
    databases.check(databases.acknowledged())


def test_a_primary_that_is_cut_off_keeps_committing_and_replicates_without_the_managers(cluster: Cluster):
    databases = _databases(cluster, standby="10s")
    primary = databases.node()
    standby = "w2" if primary == "w1" else "w1"
    remote_clients = databases.postgres, databases.sqlite
    databases.postgres, databases.sqlite = RowWriter(cluster, primary), SqliteRowWriter(cluster, primary)
    with databases.writing():
        wait_for_standby(cluster, "pg")
        cluster.until(lambda: not cluster_status(cluster, "pg").problems, "the volume to be healthy")
        with _cut_off(cluster, primary, standby):
            cluster.until(lambda: bool(cluster_status(cluster, "pg").problems), "a problem with the standby", 180)
            databases.wait_for_rows("losing the standby")
            with _cut_off(cluster, primary, "m1"):
                _wait_until_unavailable(cluster)
                databases.wait_for_rows("losing the standby and the managers")
        cluster.recover()
        wait_for_standby(cluster, "pg")
        assert databases.node() == primary
        databases.wait_for_rows("the partition")

    with _cut_off(cluster, primary, "m1"):
        _wait_until_unavailable(cluster)
        with databases.writing():
            databases.wait_for_rows("losing the managers")
        wait_for_standby(cluster, "pg")
        _fail_over(databases, primary)
        acknowledged = databases.acknowledged()
        databases.postgres, databases.sqlite = remote_clients
        databases.check(acknowledged)


def _databases(cluster: Cluster, *, standby: str) -> Databases:
    placement = ("--constraint", "node.role==worker")
    return Databases(cluster, "m1", *placement, driver="cluster", volume_options=[f"standby={standby}"])


def _fail_over(databases: Databases, old: str) -> None:
    _wait_until_unavailable(databases.cluster)
    print(databases.cluster.pyswarm("volume", "failover", "--yes", "pg", timeout_seconds=120))
    assert databases.node() != old


def _wait_until_unavailable(cluster: Cluster) -> None:
    cluster.until(lambda: cluster_status(cluster, "pg").state == "unavailable", "the primary to be down")


@contextmanager
def _cut_off(cluster: Cluster, node: str, peer: str) -> Iterator[None]:
    """Drop the packets between two hosts on arrival, so that neither gets an error."""
    first, second, table = cluster.lab.host(node), cluster.lab.host(peer), f"table ip cut_{node}_{peer}"
    for host, other in ((first, second), (second, first)):
        chain = f"type filter hook prerouting priority -400; ip saddr {other.address} drop;"
        host.run("nft", f"{table} {{ chain cut {{ {chain} }}; }}")
    yield
    for host in (first, second):
        host.run("nft", f"delete {table}")


def _signal_daemons(cluster: Cluster, node: str, signal_name: str) -> None:
    """Include pyswarmd, the worker's parent, which would resume or replace the others."""
    host = cluster.lab.host(node)
    worker, runtime = (str(daemon_pid(host, daemon)) for daemon in ("pyswarm-worker", "pyswarm-runtime"))
    supervisor = host.run("ps", "-o", "ppid=", "-p", worker).stdout.strip()
    host.run("kill", f"-{signal_name}", supervisor, worker, runtime)


def _retained(cluster: Cluster, name: str, node: str) -> list[str]:
    with volumes_api(cluster, "m1") as api:
        (volume,) = api.ListManagedVolumes(pb.ListManagedVolumesRequest(name=name), timeout=20).volumes
    return [copy.id for copy in volume.copies if (copy.node_name, copy.state) == (node, pb.COPY_STATE_RETAINED)]
