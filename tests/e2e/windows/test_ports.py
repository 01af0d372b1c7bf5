"""Published ports of a worker that uses Debian's dockerd, through the routing mesh of the native manager m1."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from lib.docker_api.docker_hosts import IMAGE
from lib.labs import http_load
from lib.windows.engine_node_scenario import WORKER, LinuxNode, Scenario, cluster_with_dockerd

pytestmark = pytest.mark.platform

# Requests that were accepted before the signal are still answered: httpd serves each in its own process.
WEB = """
trap 'sleep 0.2; exit 0' TERM
mkdir -p /www
echo "$VERSION $NODE $(hostname)" | tee /www/version > /www/index.html
httpd -f -p 80 -h /www &
wait
"""


@pytest.fixture(scope="module")
def scenario() -> Iterator[Scenario]:
    with cluster_with_dockerd() as cluster:
        made = Scenario(cluster, LinuxNode(cluster.lab.host(WORKER)))
        joined = made.node.join(made.token("worker"), made.address)
        assert joined.returncode == 0, joined.stderr
        made.until(made.is_ready, "the node to be ready")
        yield made


@contextmanager
def web(scenario: Scenario, *options: str) -> Iterator[None]:
    environment = ("--env", "VERSION=1", "--env", "NODE={{.Node.Hostname}}")
    update = ("--update-order", "start-first", "--update-monitor", "1s")
    scenario.pyswarm("service", "create", "--name", "web", *environment, *update, *options, IMAGE, "sh", "-c", WEB)
    try:
        yield
    finally:
        scenario.pyswarm("service", "rm", "web")
        scenario.until(lambda: not scenario.containers(), "the containers to stop")


@contextmanager
def load(scenario: Scenario, port: int) -> Iterator[dict[str, Any]]:
    """Send requests to m1 from outside the cluster. The result is filled in when the block ends."""
    command = (sys.executable, http_load.__file__, str(port), scenario.manager.address)
    result: dict[str, Any] = {}
    with subprocess.Popen(scenario.cluster.lab.switch.command(*command), stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout is not None
        try:
            assert client.stdout.readline() == "started\n"
            yield result
        finally:
            client.send_signal(signal.SIGTERM)
        result |= json.loads(client.stdout.readline())


def until_served_by(scenario: Scenario, port: int, *nodes: str) -> None:
    """Wait until m1's port has been answered by as many tasks on each node as it is named."""
    pages: set[str] = set()

    def all_answered() -> bool:
        pages.update(filter(None, (scenario.fetch(scenario.manager, port) for _ in range(4))))
        return sorted(page.split()[1] for page in pages) == sorted(nodes)

    scenario.until(all_answered, f"answers from tasks on {nodes}")


def test_a_native_node_forwards_clients_its_containers_and_itself_through_an_update(scenario: Scenario):
    manager = scenario.manager
    with web(scenario, "--replicas", "2", "--publish", "8080:80", "--constraint", f"node.hostname=={WORKER}"):
        until_served_by(scenario, 8080, WORKER, WORKER)
        for address in ("127.0.0.1", manager.address):
            page = manager.run("curl", "-sf", "--noproxy", "*", "--max-time", "5", f"http://{address}:8080/").stdout
            assert page.startswith(f"1 {WORKER} ")
        page = scenario.pyswarm("run", "--rm", IMAGE, "wget", "-qO-", f"http://{manager.address}:8080/")
        assert page.startswith(f"1 {WORKER} ")
        with load(scenario, 8080) as result:
            scenario.pyswarm("service", "update", "--env-add", "VERSION=2", "web")
        assert result["failed"] == []
        assert sorted(page[0] for page in result["pages"]) == ["1", "1", "2", "2"]


def test_a_mixed_service_gets_traffic_on_both_nodes_and_a_drain_loses_no_request(scenario: Scenario):
    with web(scenario, "--mode", "global", "--publish", "8081:80"):
        until_served_by(scenario, 8081, "m1", WORKER)
        with load(scenario, 8081) as result:
            scenario.pyswarm("node", "update", "--availability", "drain", WORKER)
            scenario.until(lambda: not scenario.containers(), "the drain to stop the task")
            scenario.pyswarm("node", "update", "--availability", "active", WORKER)
            until_served_by(scenario, 8081, "m1", WORKER)
        assert result["failed"] == []


def test_a_node_behind_a_closed_firewall_is_reported_and_skipped(scenario: Scenario):
    rule = ("INPUT", "-p", "tcp", "--dport", "8082", "-j", "DROP")
    with web(scenario, "--mode", "global", "--publish", "8082:80"):
        until_served_by(scenario, 8082, "m1", WORKER)
        scenario.host.run("iptables", "-I", *rule)
        scenario.until(lambda: "port 8082/tcp: no answer" in scenario.pyswarm("node", "inspect", "m1"), "the report")
        assert all(scenario.fetch(scenario.manager, 8082).startswith("1 m1 ") for _ in range(12))
        scenario.host.run("iptables", "-D", *rule)


def test_host_mode_ports_are_bound_by_the_engine_also_without_a_number(scenario: Scenario):
    ports = ("--publish", "mode=host,target=80", "--publish", "mode=host,published=5353,target=53,protocol=udp")
    with web(scenario, *ports, "--constraint", f"node.hostname=={WORKER}"):
        (task,) = scenario.until_running("web", 1)
        assert "0.0.0.0:5353" in scenario.docker("port", task.id, "53/udp")
        chosen = int(scenario.docker("port", task.id, "80/tcp").split()[0].rpartition(":")[2])
        assert f":{chosen}->80/tcp" in scenario.pyswarm("service", "ps", "web")
        scenario.until(lambda: bool(scenario.fetch(scenario.host, chosen)), "the chosen port to answer")
        assert not scenario.fetch(scenario.manager, chosen)


def test_a_task_whose_port_a_foreign_container_has_fails_with_the_cause(scenario: Scenario):
    scenario.docker("run", "-d", "--rm", "--name=foreign", "--stop-timeout=0", "-p", "8083:80", IMAGE, "sleep", "600")
    with scenario.service("taken", "--publish", "8083:80"):
        scenario.until(
            lambda: any("port 8083/tcp is in use" in task.error for task in scenario.cluster.replicas("taken")),
            "the task to fail",
        )
        scenario.docker("stop", "foreign")
        scenario.until(lambda: bool(scenario.fetch(scenario.manager, 8083)), "the next task to answer")
