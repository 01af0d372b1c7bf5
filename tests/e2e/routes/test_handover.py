"""No request fails while a route moves to a service whose tasks are not yet on the proxy's network."""

import http.client
import json
import shlex
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

import pytest
from lib.routes.route_lab import ECHO, RouteClient, RouteLab, route_lab

from pyswarm.proto.model.routes import PROXY_NAME

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

URL = "https://shop.test/api/orders"


def test_blue_green_switches_and_a_new_sub_path_lose_no_request():
    with route_lab() as routes:
        cluster = routes.cluster
        deploy(routes, blue="shop.test", green="")
        cluster.until(lambda: len(cluster.running(PROXY_NAME)) == 2, "a proxy on each node")
        clients = [routes.client(node) for node in ("m1", "w1")]

        def wait_for(name: str) -> None:
            cluster.until(lambda: all(outcome(client) == name for client in clients * 15), f"only {name} to answer")

        wait_for("blue")
        with load(clients) as outcomes:
            deploy(routes, blue="", green="shop.test")
            wait_for("green")
            cluster.pyswarm("stack", "rollback", "-d", "shop")
            wait_for("blue")
            deploy(routes, blue="shop.test", green="", api="shop.test/api")
            wait_for("api")
        print(outcomes)
        assert set(outcomes) <= {"blue", "green", "api"}, outcomes

        deploy(routes, blue="", green="", api="")
        for kind in ("service", "network"):
            cluster.until(lambda kind=kind: PROXY_NAME not in cluster.pyswarm(kind, "ls"), f"the proxy's {kind} to go")


def deploy(routes: RouteLab, **addresses: str) -> None:
    """Each service takes longer to start than the proxy takes to reload and to retry a connection."""
    services = {
        name: {
            "image": routes.backend_image,
            "entrypoint": ["sh", "-c", f"sleep 7; exec {shlex.join(ECHO.command)}"],
            "environment": {"NAME": name},
            "healthcheck": {"test": "nc 127.0.0.1 8000 </dev/null", "start_period": "60s", "start_interval": "500ms"},
            "ports": [f"{address}:8000/https"] if address else [],
        }
        for name, address in addresses.items()
    }
    script = 'printf %s "$0" | pyswarm stack deploy -d -c - shop'
    routes.lab.host("m1").run("sh", "-c", script, json.dumps({"services": services}))


@contextmanager
def load(clients: list[RouteClient]) -> Iterator[Counter[str]]:
    stop, outcomes = Event(), Counter[str]()

    def send(client: RouteClient) -> list[str]:
        return [outcome(client) for _ in iter(lambda: stop.wait(0.02), True)]

    with ThreadPoolExecutor(len(clients)) as pool:
        futures = [pool.submit(send, client) for client in clients]
        try:
            yield outcomes
        finally:
            stop.set()
    for future in futures:
        outcomes.update(future.result())


def outcome(client: RouteClient) -> str:
    """Return the name of the service that answered, or the failure."""
    try:
        response = client.get(URL)
    except (OSError, http.client.HTTPException) as error:
        return repr(error)
    return response.headers["X-Backend"] if response.status == 200 else f"status {response.status}"
