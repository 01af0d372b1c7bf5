"""Certificates from Pebble and the strict CA, validated through the routing mesh. The lab's DNS server is Pebble's."""

import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.fakes.http_server import Reply, Request, serving
from lib.fakes.strict_ca.server import UNPAUSE_URL, StrictCA, running_strict_ca
from lib.network.mesh_machines import socket_in
from lib.routes.pebble import DnsServer, Pebble, running_dns, running_pebble
from lib.routes.route_lab import RouteClient, RouteLab, route_lab
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

with_each_ca = pytest.mark.parametrize("kind", ["strict", "pebble"])


@pytest.fixture(scope="module")
def shared_lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RouteLab]:
    directory = tmp_path_factory.mktemp("c")
    with route_lab(managers=3, workers=1) as routes:
        for name in routes.lab.hosts:
            use_gateway_dns(routes, name, directory)
        assert routes.backend_image
        yield routes


@pytest.fixture
def routes(shared_lab: RouteLab) -> Iterator[RouteLab]:
    yield shared_lab
    shared_lab.cluster.pyswarm("service", "rm", "web")


@pytest.fixture
def dns(routes: RouteLab, tmp_path: Path) -> Iterator[DnsServer]:
    with running_dns(tmp_path, address=GATEWAY, port=53, prefix=routes.lab.switch.command()) as server:
        yield server


@contextmanager
def new_ca(
    kind: str, routes: RouteLab, dns: DnsServer, directory: Path, *hosts: str, lifetime_seconds: int = 86400
) -> Iterator[Pebble | StrictCA]:
    """Make a new server the cluster's CA, and point `hosts` at the worker."""
    if kind == "pebble":
        running = running_pebble(directory, dns, lifetime_seconds=lifetime_seconds)
    else:
        options = {"hosts": dns.hosts, "new_socket": lambda: gateway_socket(routes)}
        running = running_strict_ca(
            directory, gateway_listener(routes, 0), lifetime_seconds=lifetime_seconds, **options
        )
    with running as ca:
        for host in hosts:
            dns.add_host(host, routes.lab.host("w1").address)
        routes.update_proxy(acme_directory=ca.directory_url, acme_ca_pem=ca.ca_pem)
        yield ca


def use_gateway_dns(routes: RouteLab, name: str, directory: Path) -> None:
    (resolv_conf := directory / "resolv.conf").write_text(f"nameserver {GATEWAY}\n")
    routes.lab.host(name).run("mount", "--bind", str(resolv_conf), "/etc/resolv.conf")


def deploy(routes: RouteLab, first: str, *others: str) -> None:
    more = (f"--publish={host}:8000/https" for host in others)
    routes.create_backend("web", f"{first}:8000/https", "--constraint", "node.role==worker", *more)


def gateway_socket(routes: RouteLab) -> socket.socket:
    return socket_in(Path(f"/proc/{routes.lab.switch.process.pid}/ns/net"), GATEWAY)


def gateway_listener(routes: RouteLab, port: int) -> socket.socket:
    listener = gateway_socket(routes)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind((GATEWAY, port))
    listener.listen()
    return listener


def wait_for_all_replicas(routes: RouteLab, client: RouteClient, url: str) -> None:
    """Each connection reaches a random replica of the proxy."""

    def all_answer() -> bool:
        try:
            return all(client.get(url).status == 200 for _ in range(30))
        except OSError:
            return False

    routes.cluster.until(all_answer, f"all replicas to serve {url}")


def wait_until_shown(routes: RouteLab, *causes: str) -> None:
    for command in (("route", "ls"), ("why", "web")):

        def shows_causes(command: tuple[str, ...] = command) -> bool:
            output = " ".join(routes.cluster.pyswarm(*command).split())
            return all(cause in output for cause in causes)

        try:
            routes.cluster.until(shows_causes, f"{causes} in {command}")
        finally:
            print(routes.cluster.pyswarm(*command))


@with_each_ca
def test_a_deploy_orders_once_per_host_for_all_nodes(
    routes: RouteLab, dns: DnsServer, tmp_path: Path, kind: str
) -> None:
    hosts = (f"{kind}.example", f"api.{kind}.example")
    with new_ca(kind, routes, dns, tmp_path, *hosts) as ca:
        root_pem, began = ca.root_pem(), time.monotonic()
        deploy(routes, *hosts)
        for host in hosts:
            routes.wait_for(routes.client("w1", ca_pem=root_pem), f"https://{host}/")
        print(f"{kind}: from the deploy to responses with valid certificates: {time.monotonic() - began:.1f} s")
        for node in routes.lab.hosts:
            routes.wait_for(routes.client(node, ca_pem=root_pem), f"https://{hosts[0]}/")
        assert ca.order_count() == len(hosts)
        if isinstance(ca, StrictCA):
            assert ca.statuses("challenge") == ca.statuses("finalize") == [200, 200]
        print(routes.cluster.pyswarm("route", "ls"))


@with_each_ca
def test_a_renewal_loses_no_request_and_closes_no_websocket(
    routes: RouteLab, dns: DnsServer, tmp_path: Path, kind: str
) -> None:
    host, stop = f"renewed.{kind}.example", threading.Event()
    url = f"https://{host}/"
    with new_ca(kind, routes, dns, tmp_path, host, lifetime_seconds=60) as ca:
        deploy(routes, host)
        client = routes.client("w1", ca_pem=ca.root_pem())
        wait_for_all_replicas(routes, client, url)
        first_serial = client.certificate(host)["serialNumber"]

        def load() -> int:
            count = 0
            while not stop.wait(0.01):
                assert client.get(url).status == 200
                count += 1
            return count

        def is_renewed() -> bool:
            assert websocket.echo("ping") == "ping"
            return all(client.certificate(host)["serialNumber"] != first_serial for _ in range(30))

        with ThreadPoolExecutor() as pool, client.websocket(url) as websocket:
            loads = [pool.submit(load) for _ in range(2)]
            try:
                routes.cluster.until(is_renewed, "the renewal", 120)
            finally:
                stop.set()
            print(f"{sum(each.result() for each in loads)} requests across a renewal, none failed")
            assert websocket.echo("still open") == "still open"
        assert ca.order_count() == 2
        if isinstance(ca, StrictCA):
            assert [order.replaces for order in ca.orders.values()] == ["", next(iter(ca.certificates))]
        listing = ("secret", "ls", "-q", "--filter", f"label=pyswarm.proxy.certificate={host}")
        routes.cluster.until(lambda: len(routes.cluster.pyswarm(*listing).split()) == 1, "the old secret's removal")


def test_failures_show_their_cause_and_keep_the_old_certificate(
    routes: RouteLab, dns: DnsServer, tmp_path: Path
) -> None:
    with new_ca("pebble", routes, dns, tmp_path, "good.example") as pebble:
        dns.add_host("closed.example", GATEWAY)
        deploy(routes, "good.example", "missing.example", "closed.example")
        client = routes.client("w1", ca_pem=pebble.root_pem())
        wait_until_shown(routes, "the name does not resolve", f"port 80 of {GATEWAY} is closed")
        dns.add_host("missing.example", routes.lab.host("w1").address)
        routes.wait_for(client, "https://missing.example/")
        wait_for_all_replicas(routes, client, "https://good.example/")

    # For this CA, the port of one name is closed although the leader reaches it, and the other name is paused.
    options = {"hosts": {"good.example": GATEWAY}, "new_socket": lambda: gateway_socket(routes)}
    with running_strict_ca(tmp_path, gateway_listener(routes, 0), **options) as ca:
        ca.paused_hosts.add("missing.example")
        routes.update_proxy(acme_directory=ca.directory_url, acme_ca_pem=ca.ca_pem)
        wait_until_shown(routes, f"the CA cannot connect to port 80: {GATEWAY}: ", f" {UNPAUSE_URL} ")
    assert client.get("https://good.example/").status == 200


@with_each_ca
def test_the_next_leader_completes_the_order_of_a_killed_one(
    routes: RouteLab, dns: DnsServer, tmp_path: Path, kind: str
) -> None:
    host, is_killed = f"failover.{kind}.example", threading.Event()

    def relay(request: Request) -> Reply:
        """Forward to the proxy, and hold its answer to the CA until the leader is dead. The self-test has no agent."""
        response = routes.wait_for(client, f"http://{host}{request.path}")
        if "User-Agent" in request.headers:
            is_killed.wait(TIMEOUT_SECONDS)
        return response.status, {}, response.body

    with new_ca(kind, routes, dns, tmp_path) as ca:
        dns.add_host(host, GATEWAY)
        client, leader = routes.client("w1", ca_pem=ca.root_pem()), routes.cluster.leader()
        if isinstance(ca, StrictCA):
            ca.validation_seconds = 15  # so that the next leader finds the challenge pending
        with serving(relay, gateway_listener(routes, 80)):
            deploy(routes, host)
            routes.cluster.until(lambda: ca.order_polls() > 0, "the order to be stored")
            routes.lab.kill(leader)
            began = time.monotonic()
            is_killed.set()
            routes.wait_for(client, f"https://{host}/")
        print(f"{kind}: from the leader's death to a valid certificate: {time.monotonic() - began:.1f} s")
        assert ca.order_count() == 1
        if isinstance(ca, StrictCA):
            assert ca.statuses("challenge") == [200]
    routes.lab.boot(leader)
    use_gateway_dns(routes, leader, tmp_path)
    routes.cluster.until(lambda: {node["Status"] for node in routes.cluster.nodes(on=leader)} == {"Ready"}, "all nodes")
