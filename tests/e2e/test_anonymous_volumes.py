"""Real PostgreSQL without a named volume keeps its rows, whichever interface has deployed it."""

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from lib.applications.postgres import DATA, PORT, POSTGRES, RowWriter
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs import release
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from peers.docker_api import clients

from pyswarm.proto.paths import NodePaths

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]

INTERFACES = ("up", "stack deploy", "service create", "docker stack deploy")
ON_WORKERS = "node.role==worker"


class Database:
    """The service `NAME_db`. Its image has a `VOLUME`, and nothing else says where its data is."""

    def __init__(self, cluster: Cluster, folder: Path, interface: str) -> None:
        self._cluster, self._folder, self._interface = cluster, folder, interface
        self._manager = cluster.lab.host("m1")
        self._image = push_to_lab(cluster.lab, debian_image(replace(POSTGRES, volumes=(DATA,))), "postgres:15")
        self._port = PORT + INTERFACES.index(interface)
        self.stack = interface.replace(" ", "")
        self.name = f"{self.stack}_db"
        self.rows = RowWriter(cluster, "m1", self._port)

    def deploy(self, version: int) -> None:
        service = {
            "image": self._image,
            "environment": {"VERSION": str(version)},
            "ports": [f"{self._port}:{PORT}"],
            "deploy": {"placement": {"constraints": [ON_WORKERS]}, "update_config": {"monitor": "1s"}},
        }
        file = self._folder / "compose.yaml"
        file.write_text(json.dumps({"version": "3.8", "services": {"db": service}}))

        if self._interface == "up":
            self.run("pyswarm", "compose", "--name", self.stack, "-f", str(file), "up", "-y")
        elif self._interface == "service create" and self.name not in self.run("pyswarm", "service", "ls"):
            options = ("--name", self.name, "-p", f"{self._port}:{PORT}", "--constraint", ON_WORKERS)
            self.run("pyswarm", "service", "create", *options, "-e", "VERSION=1", self._image)
        elif self._interface == "service create":
            self.run("pyswarm", "service", "update", "--env-add", f"VERSION={version}", self.name)
        else:
            client = self._docker() if self._interface.startswith("docker") else ("pyswarm",)
            self.run(*client, "stack", "deploy", "-c", str(file), self.stack)

    def update(self) -> None:
        before = self.task()
        self.deploy(2)
        self._cluster.until(lambda: self.task() != before, "a new task")

    def run(self, *command: str) -> str:
        return self._manager.run(*command, timeout_seconds=180).stdout

    def task(self) -> tuple[str, str]:
        """Return the id and the node of the task, once exactly one runs."""
        self._cluster.until(lambda: len(self._cluster.running(self.name)) == 1, "the database to run")
        (replica,) = self._cluster.running(self.name)
        return replica.id, replica.host

    def wait_until_shown(self, text: str) -> None:
        self._cluster.until(lambda: text in self.run("pyswarm", "service", "ps", "--no-trunc", self.name), text)

    def write_rows(self, after: str) -> None:
        with self.rows.writing():
            self.rows.wait_for_rows(after)
        assert set(self.rows.acknowledged) <= self.rows.stored(), f"rows are missing after {after}"

    def _docker(self) -> tuple[str, ...]:
        socket, state = NodePaths(self._manager.state).docker_socket, self._manager.state
        return "env", f"DOCKER_HOST=unix://{socket}", f"DOCKER_CONFIG={state}/docker", str(clients.PROGRAMS["20.10"])


@pytest.fixture(scope="module")
def own_cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=2) as lab:
        yield Cluster(lab)


@pytest.mark.parametrize("interface", INTERFACES)
def test_rows_survive_an_update_a_drain_and_a_partition(own_cluster: Cluster, tmp_path: Path, interface: str) -> None:
    database = Database(own_cluster, tmp_path, interface)
    database.deploy(1)
    database.write_rows("the start")
    first, home = database.task()

    database.deploy(1)
    assert database.task() == (first, home)
    database.update()
    database.write_rows("an update")

    database.run("pyswarm", "node", "update", "--availability", "drain", home)
    database.wait_until_shown(f"waits for node {home}, which has its volumes and is drained")
    database.run("pyswarm", "node", "update", "--availability", "active", home)
    database.write_rows("a drain")

    own_cluster.lab.host(home).partition()
    database.wait_until_shown("which has its volumes and is down")
    own_cluster.lab.host(home).heal()
    database.write_rows("a partition")

    database.run("pyswarm", "service", "rm", database.name)
    database.deploy(1)
    database.write_rows("the service was removed and deployed again")
    assert database.task()[1] == home
    database.run("pyswarm", "service", "rm", database.name)


def test_an_upgrade_adopts_the_volume_of_a_running_database(tmp_path: Path) -> None:
    new = release.importable(release.REPOSITORY, tmp_path / "new")
    with formed_lab(managers=1, workers=1, version=release.built(release.LAST_RELEASE)) as lab:
        cluster = Cluster(lab)
        database = Database(cluster, tmp_path, "stack deploy")
        database.deploy(1)
        database.write_rows("the start")
        task = database.task()

        for host in ("m1", "w1"):
            release.upgrade(new, cluster, host)
        cluster.until(lambda: f"its volume at {DATA}" in cluster.pyswarm("why", database.name), "the adoption")
        database.write_rows("the upgrade")
        assert database.task() == task

        release.upgrade(new, cluster, "w1")  # a new runtime finds out again who uses the volume
        cluster.until(lambda: bool(cluster.pyswarm("volume", "ls", "-q", on="w1")), "the runtime")
        (volume,) = cluster.pyswarm("volume", "ls", "-q", on="w1").split()
        assert "in use" in cluster.refused("volume", "rm", volume, on="w1")

        database.update()
        database.write_rows("an update")
