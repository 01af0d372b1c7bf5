"""Who reaches a database's port, with real packets from a public and a private address inside the sealed lab."""

import json
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.outside_clients import EVERYONE, INSIDERS, PUBLIC, admitted, outside_clients
from lib.projects.project_lab import BUSYBOX, Developer

from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.long

SERVER = json.dumps(["sh", "-c", "mkdir -p /www; echo rows > /www/index.html; exec httpd -f -p 5432 -h /www"])


@pytest.fixture(autouse=True)
def client_addresses(cluster: Cluster) -> Iterator[None]:
    with outside_clients(cluster.lab):
        yield


class Database:
    """One replica on w1, so that m1 forwards to it."""

    def __init__(self, developer: Developer) -> None:
        self._developer, self._cluster = developer, developer.cluster
        self.name = f"{developer.name}_db"

    def write(self, port: str, *, labels: str = "{}", command: str = SERVER) -> None:
        deploy = f"{{labels: {labels}, placement: {{constraints: [node.hostname == w1]}}}}"
        keys = f"image: {BUSYBOX}, command: {command}, stop_grace_period: 1s, ports: [{port}], deploy: {deploy}"
        self._developer.write({"compose.yaml": f"version: '3.8'\nservices: {{db: {{{keys}}}}}"})

    def admitted(self, host: str) -> set[str]:
        return admitted(self._cluster.lab, host, 8032)

    def await_clients(self, expected: set[str], hosts: tuple[str, ...] = ("m1", "w1")) -> None:
        self._cluster.until(lambda: all(self.admitted(host) == expected for host in hosts), f"clients {expected}")

    def task_ids(self) -> list[str]:
        return self._developer.ok("service", "ps", "-q", self.name).split()


def test_a_databases_port_is_as_open_as_its_file_says(cluster: Cluster, developer: Developer) -> None:
    database = Database(developer)
    database.write("'8032:5432'")
    result = developer.run("up")
    assert "port 8032/tcp is open to private addresses and the nodes only" in result.stdout + result.stderr
    assert "private:8032->5432/tcp" in developer.ok("service", "ls")
    database.await_clients(INSIDERS)
    tasks = database.task_ids()

    for port, clients in (("0.0.0.0:8032:5432", EVERYONE), ("8032:5432", INSIDERS), ("8032:5432", INSIDERS)):
        database.write(f"'{port}'")
        developer.ok("up")
        database.await_clients(clients)
    assert database.task_ids() == tasks

    database.write("'127.0.0.1:8032:5432'")
    developer.ok("stack", "deploy", "-c", "compose.yaml", developer.name)
    database.await_clients(set())
    cluster.until(lambda: "rows" in cluster.lab.host("m1").run("curl", "-s", "127.0.0.1:8032").stdout, "loopback")


@pytest.mark.thorough
def test_a_port_stays_private_through_failed_deploys_and_restarts(cluster: Cluster, developer: Developer) -> None:
    database = Database(developer)
    database.write("'8032:5432'")
    developer.ok("up")
    database.write("'0.0.0.0:8032:5432'", command="[sh, -c, 'exit 1']")
    developer.fails("up")
    database.await_clients(INSIDERS)

    for host in cluster.lab.hosts.values():
        pid = daemon_pid(host, "pyswarm-worker")
        host.run("kill", "-9", str(pid))
        while daemon_pid(host, "pyswarm-worker") == pid:
            assert PUBLIC not in database.admitted(host.name)
        database.await_clients(INSIDERS)

    database.write("{target: 5432, published: 8032, mode: host}")
    developer.ok("up")
    database.await_clients(INSIDERS, ("w1",))
    developer.ok("service", "update", "--label-add", "com.pyswarm.ports.public=5432", database.name)
    database.await_clients(EVERYONE, ("w1",))
    developer.ok("service", "rollback", database.name)
    database.await_clients(INSIDERS, ("w1",))


@pytest.mark.thorough
def test_dockers_client_is_told_of_the_label(cluster: Cluster, developer: Developer) -> None:
    database, host = Database(developer), cluster.lab.host("m1")
    docker = ("docker", "--host", f"unix://{NodePaths(host.state).docker_socket}", "--config", str(developer.folder))

    def deploy() -> str:
        result = host.run(*docker, "stack", "deploy", "-c", str(developer.folder / "compose.yaml"), developer.name)
        print(result.stdout, result.stderr)
        return result.stdout + result.stderr

    database.write("'0.0.0.0:8032:5432'")
    deploy()
    database.await_clients(INSIDERS)
    assert "com.pyswarm.ports.public=5432/tcp for everyone" in deploy()

    for access, clients in (("public", EVERYONE), ("loopback", set())):
        database.write("'8032:5432'", labels=f"{{com.pyswarm.ports.{access}: '5432'}}")
        assert "for everyone" not in deploy()
        database.await_clients(clients)
