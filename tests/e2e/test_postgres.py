"""Real PostgreSQL keeps every acknowledged row through updates, drains, lost nodes and a restore."""

import os
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.applications.postgres import DATA, PORT, POSTGRES, RowWriter
from lib.images.debian_image import USER_ID, debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

pytestmark = pytest.mark.thorough

VOLUME = "var/lib/pyswarm/runtime/volumes/pg/_data"
START_FIRST = ("--update-order", "start-first", "--rollback-order", "start-first")
QUICKLY = ("--update-monitor", "1s", "--rollback-monitor", "1s", "--restart-delay", "1s")


class Database:
    """The service `db` on a lab of its own, with the manager m1."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.image = push_to_lab(cluster.lab, debian_image(POSTGRES), "postgres:15")
        self.rows = RowWriter(cluster, "m1")

    def run(self, *arguments: str) -> str:
        """Run a command on the manager, and return what it printed on both streams."""
        done = self.cluster.lab.host("m1").run("pyswarm", *arguments, timeout_seconds=120)
        return done.stdout + done.stderr

    def create(self, mount: str, *options: str) -> str:
        publish = ("--publish", f"{PORT}:{PORT}", "--mount", f"target={DATA},{mount}")
        return self.run("service", "create", "-d", "--name", "db", *publish, *QUICKLY, *options, self.image)

    def node(self) -> str:
        hosts = []

        def runs_once() -> bool:
            hosts[:] = [replica.host for replica in self.cluster.running("db")]
            return len(hosts) == 1

        self.cluster.until(runs_once, "the database to run")
        return hosts[0]

    def wait_until_shown(self, text: str) -> None:
        self.cluster.until(
            lambda: text in self.run("service", "ps", "--no-trunc", "db"), f"`service ps` to show {text}"
        )

    def check(self, volume: Path) -> None:
        assert not (volume / "overlaps").exists(), "two servers had the files at once"
        assert set(self.rows.acknowledged) - self.rows.stored() == set()
        print(f"all {len(self.rows.acknowledged)} acknowledged rows are there")


@pytest.fixture
def database(request: pytest.FixtureRequest) -> Iterator[Database]:
    workers = getattr(request, "param", 2)
    with formed_lab(managers=1, workers=workers) as lab:
        yield Database(Cluster(lab))


def test_rows_in_a_local_volume_survive_updates_a_drain_and_the_loss_of_their_node(database: Database):
    lab, rows, on_workers = database.cluster.lab, database.rows, ("--constraint", "node.role==worker")
    (warning,) = (line for line in database.create("source=pg", *on_workers).splitlines() if "Warning" in line)
    assert f"port {PORT}/tcp is open to private addresses" in warning
    with rows.writing():
        rows.wait_for_rows("the start")
        home = database.node()
        database.run("service", "update", "--force", "db")
        rows.wait_for_rows("a stop-first update")

        assert "the old and the new task both write volume pg" in database.run("service", "update", *START_FIRST, "db")
        database.run("service", "update", "--mount-add", f"source=pg,target={DATA},exclusive", "db")
        rows.wait_for_rows("a start-first update that makes the mount exclusive")
        database.run("service", "update", "--force", "db")
        rows.wait_for_rows("a start-first update")
        database.run("service", "rollback", "db")
        rows.wait_for_rows("a start-first rollback")

        # On an empty volume this job would fail, and the manager is the emptiest node.
        backup = ("service", "create", "--mode", "replicated-job", "--mount", f"source=pg,target={DATA},readonly")
        database.run(*backup, "--name", "backup", database.image, "pg_controldata")
        assert [task.host for task in database.cluster.replicas("backup")] == [home]

        database.run("node", "update", "--availability", "drain", home)
        database.wait_until_shown(f"waits for node {home}, which has its volumes and is drained")
        warning = database.run(*backup, "-d", "--name", "late", database.image, "pg_controldata")
        assert f"the data of volume pg is on node {home}, which is drained" in warning
        database.run("node", "update", "--availability", "active", home)
        rows.wait_for_rows("a drain")

        lab.kill(home)
        database.wait_until_shown("which has its volumes and is down")
        lab.boot(home)
        rows.wait_for_rows("a crash of the node")

        lab.host(home).partition()
        database.cluster.until(lambda: not database.cluster.running("db"), "the node to be declared down")
        lab.host(home).heal()
        database.node()
        rows.wait_for_rows("the node came back with the old server still running")

        database.run("service", "rm", "db")
        database.create("source=pg", *on_workers)
        assert database.node() == home
        rows.wait_for_rows("the service was removed and created again")
    database.check(lab.host(home).state / VOLUME)


def test_rows_in_shared_storage_survive_moves_and_a_node_that_is_only_cut_off(database: Database, tmp_path: Path):
    lab, rows, shared = database.cluster.lab, database.rows, tmp_path / "shared"
    shared.mkdir()
    os.chown(shared, USER_ID, USER_ID)
    options = ("--constraint", "node.role==worker", "--move-order", "start-first", *START_FIRST)
    database.create(f"type=bind,source={shared},exclusive", *options)
    with rows.writing():
        rows.wait_for_rows("the start")
        first = database.node()
        database.run("node", "update", "--availability", "drain", first)
        database.cluster.until(lambda: database.node() != first, "the database to move")
        rows.wait_for_rows("a drain")
        database.run("node", "update", "--availability", "active", first)

        second = database.node()
        lab.host(second).partition()
        database.wait_until_shown(f"may still write it on node {second}, which is down")
        lab.host(second).heal()
        third = database.node()
        rows.wait_for_rows("a partition")

        lab.kill(third)
        database.cluster.until(lambda: not database.cluster.running("db"), "the node to be declared down")
        database.run("node", "rm", "--force", third)
        assert database.node() != third
        rows.wait_for_rows("the loss of a node for good")
    database.check(shared)


@pytest.mark.parametrize("database", [0], indirect=True)
def test_the_command_that_restore_prints_reattaches_the_rows(database: Database):
    manager = database.cluster.lab.host("m1")
    backup, key = (str(manager.state.parent / name) for name in ("backup", "backup.key"))
    database.create("source=pg,exclusive")
    with database.rows.writing():
        database.rows.wait_for_rows("the start")
    database.run("backup", "--key-file", key, backup)
    database.run("leave", "--force")

    output = database.run("restore", "--key-file", key, backup)
    assert "These services wait for the volumes of the removed node m1: db." in output
    database.wait_until_shown("waits for node m1, which has its volumes and was removed")
    (command,) = [shlex.split(line) for line in output.splitlines() if line.startswith("    pyswarm ")]
    database.run(*command[1:])
    assert database.node() == "m1"
    database.cluster.until(database.rows.is_ready, "the database to answer")
    database.check(manager.state / VOLUME)
