"""On a real node, every daemon that hangs is repaired, and no container notices."""

import json
import socket
from collections.abc import Iterator
from typing import Any

import pytest
from lib.runtime.own_node import IMAGE, StandaloneNode, own_node

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StandaloneNode]:
    with own_node(tmp_path_factory.mktemp("h")) as node:
        node.pyswarm("init", "--advertise-addr", node.host.address)
        node.pyswarm("network", "create", "-d", "bridge", "private")
        node.pyswarm("run", "-d", "--name", "stays", "--network", "private", IMAGE, "sleep", "1000")
        assert ping_engine(node)
        yield node


def daemons(node: StandaloneNode) -> dict[str, dict[str, Any]]:
    with socket.socket(socket.AF_UNIX) as client:
        if client.connect_ex(str(node.socket("pyswarmd.sock"))):
            return {}
        client.sendall(b'{"op": "status"}\n')
        status = json.loads(client.makefile().readline())
    return {daemon["name"].removeprefix("pyswarm-"): daemon for daemon in status["daemons"]}


def ping_engine(node: StandaloneNode) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        if client.connect_ex(str(node.socket("docker.sock"))):
            return False
        client.sendall(b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n")
        return b" 200 " in client.recv(1000)


def container_pid(node: StandaloneNode) -> str:
    return node.pyswarm("container", "inspect", "--format", "{{.State.Pid}}", "stays")


def until_replaced(node: StandaloneNode, before: dict[str, dict[str, Any]], names: tuple[str, ...]) -> None:
    def are_replaced() -> bool:
        now = daemons(node)
        return all(
            name in now and now[name]["responding"] and now[name]["pid"] not in (0, before[name]["pid"])
            for name in names
        )

    node.until(are_replaced, f"new processes of {names}")
    node.until_served()


def test_stopped_daemons_are_reported_and_replaced_and_worker_and_spawner_are_resumed(node: StandaloneNode):
    replaced = ("runtime", "manager", "names", "engine")
    before, pid = daemons(node), container_pid(node)
    spawner = node.host.run("pgrep", "--oldest", "--full", "spawner/main.py").stdout.strip()
    node.host.run("kill", "-STOP", spawner, *(str(before[name]["pid"]) for name in (*replaced, "worker")))

    node.until(lambda: not any(daemons(node)[name]["responding"] for name in replaced), "the reports")
    assert daemons(node)["runtime"]["reason"] == "pyswarm-runtime is stopped by a signal or a debugger"
    until_replaced(node, before, replaced)

    assert daemons(node)["worker"]["pid"] == before["worker"]["pid"]
    assert node.host.run("ps", "-o", "ppid=", "-p", pid.strip()).stdout.strip() == spawner
    assert container_pid(node) == pid
    assert "stays" in node.pyswarm("run", "--rm", "--network", "private", IMAGE, "nslookup", "-type=a", "stays")
    assert ping_engine(node)


def test_deleted_sockets_are_recreated(node: StandaloneNode):
    before, pid = daemons(node), container_pid(node)
    node.until(lambda: node.socket("manager.sock").exists(), "the manager")
    node.pyswarm("node", "ls")
    for name in ("runtime", "worker", "manager", "pyswarmd", "docker"):
        node.socket(f"{name}.sock").unlink()

    until_replaced(node, before, ("runtime", "worker", "manager"))
    node.until(lambda: ping_engine(node), "Docker's API")
    assert container_pid(node) == pid
