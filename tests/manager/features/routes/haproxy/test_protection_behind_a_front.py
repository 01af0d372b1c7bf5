"""Protected routes of a real HAProxy that trusts a load balancer on 127.0.0.1, which sends the PROXY protocol."""

import asyncio
import http.client
from collections.abc import Iterator
from contextlib import closing
from urllib.parse import unquote

import pytest
from lib.routes.haproxy import LoopbackProxy, self_signed
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.proto.model.routes import ProxySpec, Route, RouteOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

CLOSED = RouteOptions(allow=("192.0.2.0/24",))
ROUTES = [
    Route("", "", 8000, "https"),
    Route("plain.test", "", 8000, "http", options=CLOSED),
    Route("mixed.test", "", 8000, "https"),
    Route("mixed.test", "/admin", 8000, "http", options=CLOSED),
    Route("reverse.test", "", 8000, "http"),
    Route("reverse.test", "/admin", 8000, "https", options=CLOSED),
    Route("open.test", "/public", 8000, "http"),
]
OUTSIDER = "203.0.113.7"
SIX_TO_FOUR = "2002:a00:1::1"
"""An IPv6 address that embeds 10.0.0.1."""


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackProxy]:
    proxy = LoopbackProxy(tmp_path_factory.mktemp("haproxy"))
    spec = ProxySpec(trusted_proxies=("127.0.0.1/32", "10.0.0.0/8"), accepts_proxy_protocol=True)
    proxy.write([Backend(route, "127.0.1.1") for route in ROUTES], {"mixed.test": self_signed("mixed.test")}, spec)
    with proxy.running():
        asyncio.run(eventually(proxy.is_ready))
        yield proxy


def send(proxy: LoopbackProxy, client: str, url: str, *headers: str, port: int = 80) -> tuple[int, str]:
    """`client` and `port` are what the load balancer reports."""
    host, _, path = url.partition("/")
    addresses = f"TCP6 {client} ::1" if ":" in client else f"TCP4 {client} 127.0.0.1"
    lines = (f"PROXY {addresses} 4711 {port}", f"GET /{path} HTTP/1.1", f"Host: {host}", *headers, "", "")
    with proxy.connect(80) as stream, closing(http.client.HTTPResponse(stream)) as response:
        stream.sendall("\r\n".join(lines).encode())
        response.begin()
        return response.status, unquote(response.read().decode())


@pytest.mark.parametrize(
    ("url", "status"),
    [
        ("plain.test/", 403),
        ("mixed.test/", 200),
        ("mixed.test/admin", 400),
        ("reverse.test/", 200),
        ("reverse.test/admin", 403),
        ("reverse.test//admin", 400),
    ],
)
def test_protection_holds_in_both_maps_when_the_front_ends_tls(proxy: LoopbackProxy, url: str, status: int):
    assert send(proxy, OUTSIDER, url, "X-Forwarded-For: 192.0.2.1", port=443)[0] == status


@pytest.mark.parametrize(
    ("client", "hops", "status"),
    [
        ("10.0.0.1", "192.0.2.1", 200),
        ("10.0.0.1", "192.0.2.1, 10.0.0.2", 200),
        (SIX_TO_FOUR, "192.0.2.1", 403),
        ("::a00:1", "192.0.2.1", 403),
        ("10.0.0.1", f"192.0.2.1, {SIX_TO_FOUR}", 403),
    ],
)
def test_an_ipv4_network_trusts_no_ipv6_client(proxy: LoopbackProxy, client: str, hops: str, status: int):
    assert send(proxy, client, "plain.test/", f"X-Forwarded-For: {hops}")[0] == status


@pytest.mark.parametrize(("protocol", "is_forwarded"), [("h2c", False), ("websocket", True)])
def test_no_route_opens_an_http2_tunnel_to_its_services_other_paths(
    proxy: LoopbackProxy, protocol: str, is_forwarded: bool
):
    key = "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=="
    status, headers = send(proxy, OUTSIDER, "open.test/public", f"Upgrade: {protocol}", "Connection: upgrade", key)
    assert (status, f"upgrade: {protocol}" in headers) == (200, is_forwarded)


@pytest.mark.parametrize(("client", "address"), [("10.0.0.1", OUTSIDER), ("198.51.100.1",) * 2, (SIX_TO_FOUR,) * 2])
def test_the_403_page_names_the_address_that_was_checked(proxy: LoopbackProxy, client: str, address: str):
    page = f"Access from {address} is not allowed.\n"
    assert send(proxy, client, "plain.test/", f"X-Forwarded-For: {OUTSIDER}") == (403, page)
