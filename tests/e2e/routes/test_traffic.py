"""Behind the routing mesh, no request fails and no WebSocket closes while routes, certificates and tasks change."""

import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from lib.labs.cluster import daemon_pid
from lib.routes.haproxy import BACKEND_CONFIG, certificate_of, self_signed
from lib.routes.route_lab import CLIENT_ADDRESS, RouteClient, RouteLab, route_lab
from lib.routes.route_load import lossless_load

from pyswarm.proto.model.routes import PROXY_NAME

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

NODES = ("m1", "w1")
URL = "https://shop.test/"
STOP_GRACE_SECONDS = {"chat": 10, PROXY_NAME: 35}
CERTIFICATES = [self_signed("shop.test") for _ in range(3)]


@pytest.fixture(scope="module")
def routes() -> Iterator[RouteLab]:
    """The service `shop` keeps connections alive and is stopped by SIGKILL, so only draining protects its requests."""
    with route_lab() as routes:
        store(routes, "secret create shop-tls", CERTIFICATES[0])
        store(routes, "config create shop.cfg", BACKEND_CONFIG.encode())
        routes.cluster.pyswarm(
            *("service", "create", "--name", "shop", "--replicas", "2", "--config", "shop.cfg"),
            *("--publish", "host=shop.test,target=8000,certificate=shop-tls", "--stop-signal", "SIGKILL"),
            *("--update-monitor", "1s", routes.proxy_image, "haproxy", "-f", "/shop.cfg"),
        )
        routes.create_backend("chat", "chat.test:8000/https")
        routes.cluster.until(lambda: len(routes.cluster.running(PROXY_NAME)) == len(NODES), "a proxy on each node")
        routes.cluster.until(lambda: all(map(serves_both_hosts, clients(routes) * 15)), "every proxy to reload")
        yield routes


def serves_both_hosts(client: RouteClient) -> bool:
    try:
        return client.get(URL).status == client.get("https://chat.test/").status == 200
    except OSError:
        return False


def store(routes: RouteLab, command: str, content: bytes) -> None:
    routes.lab.host("m1").run("sh", "-c", f'printf %s "$0" | pyswarm {command} -', content.decode())


def clients(routes: RouteLab) -> list[RouteClient]:
    trusted = routes.local_ca() + "".join(map(certificate_of, CERTIFICATES))
    return [routes.client(node, ca_pem=trusted) for node in NODES]


def task_ids(routes: RouteLab, service: str) -> set[str]:
    """Includes the tasks that are stopping."""
    return {replica.id for replica in routes.cluster.replicas(service) if replica.current.startswith("Running")}


def test_the_service_sees_the_clients_address(routes: RouteLab):
    for client in clients(routes) * 5:
        response = client.get("https://chat.test/", {"X-Forwarded-For": "192.0.2.1"})
        assert response.request_header("X-Forwarded-For") == [CLIENT_ADDRESS]


def test_route_changes_and_certificate_rotations_lose_no_request_and_no_websocket(routes: RouteLab):
    client, proxies = clients(routes)[0], task_ids(routes, PROXY_NAME)
    with lossless_load(clients(routes), URL), ExitStack() as stack:
        websockets = []
        for number, pem in enumerate(CERTIFICATES[1:]):
            websockets += [stack.enter_context(each.websocket("wss://chat.test/")) for each in clients(routes) * 2]
            host, old = f"new-{number}.test", client.certificate("shop.test")
            routes.cluster.pyswarm("service", "update", "-d", "--publish-add", f"{host}:8000/https", "chat")
            routes.wait_for(client, f"https://{host}/")
            store(routes, "secret rotate -d shop-tls", pem)
            routes.cluster.until(lambda old=old: client.certificate("shop.test") != old, "the new certificate")
            routes.cluster.pyswarm("service", "update", "-d", "--publish-rm", host, "chat")
            routes.wait_for(client, f"http://{host}/", status=404)
            assert {each.echo("open") for each in websockets} == {"open"}
    assert task_ids(routes, PROXY_NAME) == proxies


@pytest.mark.parametrize("order", ["start-first", "stop-first"])
def test_a_rolling_update_loses_no_request(routes: RouteLab, order: str):
    before = task_ids(routes, "shop")
    with lossless_load(clients(routes), URL):
        routes.cluster.pyswarm("service", "update", "--force", "--update-order", order, "shop", timeout_seconds=180)
        routes.cluster.until(lambda: not before & task_ids(routes, "shop"), "the old tasks to stop")


@pytest.mark.parametrize("service", ["chat", PROXY_NAME])
def test_replaced_tasks_run_until_their_websockets_close(routes: RouteLab, service: str):
    """`chat` has one replica and the default update order. The agents restart while the old tasks wait."""
    cluster = routes.cluster
    wanted = len(cluster.running(service))
    with lossless_load(clients(routes), "https://chat.test/"), ExitStack() as stack:
        websockets = []
        for _ in range(2):
            websockets += [stack.enter_context(each.websocket("wss://chat.test/")) for each in clients(routes) * 2]
            cluster.pyswarm("service", "update", "--force", service, timeout_seconds=180)
        for host in map(routes.lab.host, NODES):
            host.run("kill", str(daemon_pid(host, "pyswarm-worker")))
        for _ in range(STOP_GRACE_SECONDS[service] + 5):
            assert {each.echo("open") for each in websockets} == {"open"}
            time.sleep(1)
        assert "connections to close" in cluster.pyswarm("service", "ps", "--no-trunc", service)
        stack.close()
        cluster.until(lambda: len(task_ids(routes, service)) == wanted, "the old tasks to stop")
    assert "Failed" not in cluster.pyswarm("service", "ps", service)
