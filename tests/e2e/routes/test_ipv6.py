"""Routes and published ports over IPv6, and the client address that a route sees from the nodes, with curl."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.labs.cluster import daemon_pid
from lib.network.machine import await_local_address
from lib.network.mesh_machines import socket_in
from lib.routes.route_lab import RouteLab, route_lab

from pyswarm.deploy.lab.switch import BRIDGE

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

CLIENT = "fd77::1"
NODES = {"m1": "fd77::2", "w1": "fd77::3"}
CURL = ("curl", "-sS", "--noproxy", "*", "--max-time", "3", "--header", "Host: shop.test")


@pytest.fixture(scope="module")
def routes() -> Iterator[RouteLab]:
    """The nodes get their IPv6 addresses after the services have started."""
    with route_lab() as routes:
        on_worker = ("--constraint", "node.role==worker")
        ports = ("--publish", "8080:8000", "--publish", "mode=host,published=8081,target=8000")
        routes.create_backend("shop", "shop.test:8000/http", *ports, *on_worker)
        for node in NODES:
            routes.wait_for(routes.client(node), "http://shop.test/")
        add_addresses(routes)
        yield routes


def add_addresses(routes: RouteLab) -> None:
    routes.lab.switch.ip("address", "add", f"{CLIENT}/64", "dev", BRIDGE, "nodad")
    await_local_address(outside(routes), CLIENT)
    for node, address in NODES.items():
        host = routes.lab.host(node)
        host.run("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
        await_local_address(Path(f"/proc/{host.init.pid}/ns/net"), address)


def outside(routes: RouteLab) -> Path:
    assert routes.lab.switch.process is not None
    return Path(f"/proc/{routes.lab.switch.process.pid}/ns/net")


def curl(routes: RouteLab, url: str) -> str:
    """Return the body, or curl's error."""
    command = ["nsenter", f"--net={outside(routes)}", *CURL, url]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout


def forwarded_for(body: str) -> str:
    return body.lower().partition("x-forwarded-for: ")[2].partition("\n")[0].strip() or body


def restart_worker(routes: RouteLab, node: str) -> None:
    host = routes.lab.host(node)
    pid = daemon_pid(host, "pyswarm-worker")
    host.run("kill", "-KILL", str(pid))
    routes.cluster.until(lambda: daemon_pid(host, "pyswarm-worker") != pid, "another worker")


def test_a_route_sees_the_ipv6_clients_address_through_every_node(routes: RouteLab) -> None:
    assert {forwarded_for(curl(routes, f"http://[{ip}]/")) for ip in [*NODES.values()] * 6} == {CLIENT}


def test_a_route_sees_a_node_at_its_own_address_whichever_replica_answers(routes: RouteLab) -> None:
    hosts = [routes.lab.host(node) for node in NODES]
    for host in hosts:
        addresses = ["127.0.0.1", *(entry.address for entry in hosts)] * 6
        assert {forwarded_for(host.run(*CURL, f"http://{ip}/").stdout) for ip in addresses} == {host.address}


def test_published_ports_reach_a_program_that_listens_on_ipv4(routes: RouteLab) -> None:
    answers = {
        (node, port): curl(routes, f"http://[{ip}]:{port}/") for node, ip in NODES.items() for port in (8080, 8081)
    }
    assert [key for key, body in answers.items() if "shop.test" not in body] == [("m1", 8081)]


def test_a_connection_survives_the_workers(routes: RouteLab) -> None:
    with socket_in(outside(routes), CLIENT) as connection:
        connection.connect((NODES["m1"], 8080))
        for node in NODES:
            restart_worker(routes, node)
        routes.cluster.until(lambda: {node["Status"] for node in routes.cluster.nodes()} == {"Ready"}, "ready nodes")
        connection.sendall(b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n")
        assert connection.recv(100).startswith(b"HTTP/1.1 200")


def test_a_node_can_turn_ipv6_off(routes: RouteLab) -> None:
    settings = routes.lab.host("m1").state / "etc/pyswarm/config.toml"
    settings.write_text(f"network.publish-ipv6 = false\n{settings.read_text()}")
    restart_worker(routes, "m1")
    urls = [f"http://[{NODES['m1']}]:{port}/" for port in (80, 8080)]
    routes.cluster.until(lambda: all("curl: (7)" in curl(routes, url) for url in urls), "refused connections")
    url = f"http://[{NODES['w1']}]/"
    routes.cluster.until(
        lambda: all(forwarded_for(curl(routes, url)) == CLIENT for _ in range(12)), "the mesh to skip the node's proxy"
    )
    routes.wait_for(routes.client("m1"), "http://shop.test/")
