"""A real HAProxy sends maintenance pages as they are, behind a route's protection, and counts no error for them."""

import asyncio
from pathlib import Path

import pytest
from lib.routes.haproxy import LoopbackProxy, self_signed
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy import statistics
from pyswarm.manager.features.routes.haproxy.maps import Backend, route_id
from pyswarm.proto.model.routes import MAINTENANCE_PAGE_BYTES_MAX, ResponseHeader, Route, RouteOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

AWKWARD = '"\nbackend x\n    http-request deny # ${HOME} %[env(PATH)] \\x41 \0 größer'
LARGEST = "x" * MAINTENANCE_PAGE_BYTES_MAX
CACHED = RouteOptions(response_headers=(ResponseHeader("Cache-Control", "max-age=600"),))
SHOP = Route("shop.test", "", 8000, "https", options=CACHED)
BACKENDS = [
    Backend(SHOP, "127.0.0.1", page=AWKWARD),
    Backend(Route("large.test", "", 8000, "http"), "", page=LARGEST),
    Backend(Route("admin.test", "", 8000, "http", options=RouteOptions(allow=("10.0.0.0/8",))), "", page=AWKWARD),
    Backend(Route("blog.test", "", 8000, "http"), "127.0.0.1"),
]


def test_each_route_answers_with_its_own_page(tmp_path: Path) -> None:
    proxy = LoopbackProxy(tmp_path)
    proxy.write(BACKENDS, {"shop.test": self_signed("shop.test")})
    assert not proxy.check()
    with proxy.running():
        asyncio.run(eventually(proxy.is_ready))
        response, body = proxy.get("shop.test", "/cart", port=443)
        assert (response.status, body) == (503, AWKWARD)
        assert response.headers.get_all("cache-control") == ["no-store"]
        assert response.headers["content-type"] == "text/html; charset=utf-8"
        assert proxy.get("large.test")[1] == LARGEST
        assert [proxy.outcome(host) for host in ("shop.test", "admin.test", "blog.test")] == [308, 403, "127.0.0.1"]

        with proxy.connect(statistics.COMMAND_PORT) as stream, stream.makefile("rb") as reader:
            stream.sendall(statistics.TRAFFIC_COMMAND)
            counts = statistics.parse_traffic(reader.read(), "task")[route_id(SHOP)].total
        assert (sum(counts.by_latency), counts.server_errors) == (2, 0)
