"""No request fails and no task restarts while a route's options change, and the proxy stays out of the user's way."""

import sys
from collections.abc import Callable, Iterator

import pytest
from lib.routes.route_lab import RouteLab, RouteResponse, route_lab
from lib.routes.route_load import lossless_load

from pyswarm.proto.model.routes import PROXY_NAME

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

URL = "https://shop.test/api/items"
ROUTE = "host=shop.test,path=/api,target=8000"
ON_TERMINAL = "import pty, sys; pty.spawn(sys.argv[1:])"


@pytest.fixture(scope="module")
def routes() -> Iterator[RouteLab]:
    with route_lab(workers=0) as routes:
        routes.create_backend("shop", ROUTE)
        routes.wait_for(routes.client(), URL)
        yield routes


def test_changing_each_option_loses_no_request(routes: RouteLab):
    cluster, client = routes.cluster, routes.client()
    effects: dict[str, Callable[[RouteResponse], object]] = {
        "strip-prefix=true": lambda response: response.body.startswith("GET /items "),
        "hsts=true": lambda response: response.headers["Strict-Transport-Security"] == "max-age=31536000",
        "compress=true": lambda response: response.headers["Vary"] == "Accept-Encoding",
        "timeout=10m": lambda response: "Vary" not in response.headers,
        "websocket-timeout=2h": lambda response: response.status == 200,
        "max-body-size=1k": lambda _: client.get(URL, {"Content-Length": "2000"}, timeout_seconds=5).status == 413,
        "response-headers=X-Backend=": lambda response: "X-Backend" not in response.headers,
    }
    tasks = {replica.id for service in ("shop", PROXY_NAME) for replica in cluster.running(service)}
    with lossless_load([client], URL):
        for option, has_effect in effects.items():
            cluster.pyswarm(
                "service", "update", "--publish-rm", "shop.test/api", "--publish-add", f"{ROUTE},{option}", "shop"
            )
            assert has_effect(client.get(URL)), option
        cluster.pyswarm("service", "update", "--publish-add", "host=www.shop.test,redirect=shop.test", "shop")
        assert client.get("https://www.shop.test/api?a").headers["Location"] == "https://shop.test/api?a"
    assert {replica.id for service in ("shop", PROXY_NAME) for replica in cluster.running(service)} == tasks
    log = routes.lab.host("m1").run("pyswarm", "service", "logs", PROXY_NAME)
    assert "Loading success" in log.stdout + log.stderr
    assert "WARNING" not in log.stdout + log.stderr
    assert "stopped" not in log.stdout + log.stderr


@pytest.mark.parametrize("command", ["secret ls", "config ls", "events --since 1h --until 0s"])
def test_the_proxys_objects_are_hidden_only_on_a_terminal(routes: RouteLab, command: str):
    output = routes.lab.host("m1").run(sys.executable, "-c", ON_TERMINAL, "pyswarm", *command.split()).stdout
    print(output)
    assert f"{PROXY_NAME}-" not in output
    assert "--all" in output
    assert f"{PROXY_NAME}-" in routes.cluster.pyswarm(*command.split())
