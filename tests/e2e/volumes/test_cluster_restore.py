"""Lose every machine of a cluster with busy databases, and restore it from its backup target and the key alone."""

from pathlib import Path

import pytest
from lib.applications.postgres import BIN, PORT, RowWriter
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.volumes.volume_lab import Databases

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]


def shown(cluster: Cluster, host: str, *command: str) -> str:
    done = cluster.lab.host(host).run("pyswarm", *command, timeout_seconds=240)
    print(f"$ pyswarm {' '.join(command)}\n{done.stderr}{done.stdout}")
    return done.stdout


def files_in(directory: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("driver", ["local", "cluster"])
def test_databases_come_back_from_the_target_and_the_key(driver: str) -> None:
    with formed_lab(managers=1, workers=1) as lab:
        cluster, target, key_file = Cluster(lab), lab.directory / "target", str(lab.directory / "backup.key")
        # The spare machine has never had the data, and is the only one that remains.
        shown(cluster, "w1", "leave")
        databases = Databases(cluster, "m1", driver=driver)
        shown(cluster, "m1", "volume", "target", "create", "--key-file", key_file, "offsite", str(target))
        with databases.writing():
            acknowledged, _ = databases.acknowledged()
            shown(cluster, "m1", "volume", "backup", "pg")
        shown(cluster, "m1", "volume", "history", "pg")
        # This backs up the cluster's state at once, where the leader would wait a few seconds.
        shown(cluster, "m1", "volume", "target", "resume", "offsite")
        lab.kill("m1")
        before = files_in(target)

        assert "--all-lost" in shown(cluster, "w1", "restore", "--target", str(target), "--key-file", key_file)
        assert "paused" in shown(cluster, "w1", "volume", "target", "ls")
        shown(cluster, "w1", "why", "db")
        assert not cluster.containers(lab.host("w1"))
        assert not databases.directory("w1", "pg").exists(), "the service started with an empty volume"
        shown(cluster, "w1", "volume", "restore", "--all-lost", "--yes")
        postgres = RowWriter(cluster, "w1")
        cluster.until(postgres.is_ready, "PostgreSQL to answer", 90)
        assert acknowledged - postgres.stored() == set()
        server = ("-h", lab.host("w1").address, "-p", str(PORT), "-U", "postgres")
        lab.host("w1").run(f"{BIN}/pg_amcheck", *server, "--install-missing", "--heapallindexed", "postgres")
        assert files_in(target) == before

        shown(cluster, "w1", "volume", "target", "resume", "offsite")
        shown(cluster, "w1", "volume", "backup", "pg")
