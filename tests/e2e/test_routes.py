"""From one line in a stack file to HTTPS, and back to nothing. tests/e2e/routes has the longer scenarios."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.routes.route_lab import CLIENT_ADDRESS, RouteClient, RouteLab, route_lab

from pyswarm.proto.model.routes import PROXY_NAME

pytestmark = pytest.mark.journey("routes")

STACK = """\
services:
  web:
    image: {image}
    ports: ["shop.test:8000/https"]
    deploy: {{update_config: {{monitor: 1s}}}}
"""
URL = "https://shop.test/cart"


@pytest.fixture
def routes() -> Iterator[RouteLab]:
    """Not the shared lab, because a host's certificate outlives its route."""
    if os.geteuid() != 0:
        pytest.skip("needs root: makes namespaces, mounts and cgroups")
    with route_lab() as lab:
        yield lab


def test_one_line_serves_https_and_nothing_is_left_after_the_last_route(routes: RouteLab, tmp_path: Path):
    cluster, file = routes.cluster, tmp_path / "shop.yaml"
    file.write_text(STACK.format(image=routes.backend_image))
    assert not proxy_objects(cluster)
    assert "https://shop.test -> shop_web:8000" in cluster.pyswarm("stack", "deploy", "-c", str(file), "shop", on="m1")
    client = routes.client("w1")
    assert routes.wait_for(client, URL).request_header("X-Forwarded-For") == [CLIENT_ADDRESS]
    assert cluster.pyswarm("proxy", "ca") == routes.local_ca()
    assert "(local CA)" in cluster.pyswarm("route", "ls")

    refusal = cluster.refused("stack", "deploy", "-c", str(file), "other", on="m1")
    assert "shop.test" in refusal
    assert "other" not in cluster.pyswarm("stack", "ls")

    cluster.pyswarm("stack", "rm", "shop")
    cluster.until(lambda: not proxy_objects(cluster), "the proxy's objects to be removed")
    cluster.until(lambda: not any(map(cluster.containers, cluster.up())), "every container to be gone")
    cluster.until(lambda: is_refused(client, URL) and is_refused(client, "http://shop.test"), "the ports to close")


def proxy_objects(cluster: Cluster) -> list[str]:
    """Certificates stay for a while, so secrets are not listed."""
    return [kind for kind in ("service", "network", "config") if PROXY_NAME in cluster.pyswarm(kind, "ls")]


def is_refused(client: RouteClient, url: str) -> bool:
    try:
        client.connection(url, timeout_seconds=2).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False
