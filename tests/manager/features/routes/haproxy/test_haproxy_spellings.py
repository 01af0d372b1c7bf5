"""No spelling of a request gets a protected path from nginx through an open route."""

import asyncio
import http.client
import random
import re
from collections.abc import Iterator
from contextlib import closing
from urllib.parse import unquote

import pytest
from lib.routes.haproxy import LoopbackProxy, self_signed
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.proto.model.routes import Route, RouteOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

NGINX_CONFIG = """\
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    server { listen 127.0.0.1:8001; return 200 "$host $uri $request_uri $http_x_original_url$http_upgrade"; }
}
"""
CLOSED = RouteOptions(allow=("192.0.2.0/24",))
ROUTES = [
    Route("shop.test", "", 8001, "http"),
    Route("shop.test", "/admin", 8001, "http", options=CLOSED),
    Route("shop.test", "/admin/public", 8001, "http"),
    Route("shop.test", "/status", 8001, "http", is_exact_path=True, options=CLOSED),
    Route("shop.test", "/v1", 8001, "http", options=RouteOptions(strip_prefix=True)),
    Route("mixed.test", "", 8001, "https"),
    Route("mixed.test", "/admin", 8001, "http", options=CLOSED),
    Route("reverse.test", "", 8001, "http"),
    Route("reverse.test", "/admin", 8001, "https", options=CLOSED),
    Route("*.wild.test", "", 8001, "http"),
    Route("*.wild.test", "/admin", 8001, "http", options=CLOSED),
    Route("closed.test", "", 8001, "http", options=CLOSED),
    Route("open.test", "", 8001, "http"),
    Route("local.test", "", 8001, "http", options=RouteOptions(allow=("::1/128", "127.0.0.0/8"))),
    Route("ipv6.test", "", 8001, "http", options=RouteOptions(allow=("::/0",))),
]
REFUSED_PATHS = r"""
/%61dmin //admin /x/../admin /./admin /admin;x /ADMIN /admin\x /\admin /admin%2fx /%2fadmin /%2561dmin
/%25%36%31dmin /%252561dmin /admin. /admin%20 /admin%00 /admin%3fx /;x/admin /;%2fx/admin /%u0061dmin
/admin/public/..%5cx /admin/public/%252e%252e/x /admin/public/..%3b/x /%61dmin/PUBLIC /status/ /status;x /v1/admin
/v1//Admin/x /v1/status admin http://shop.test//admin http://shop.test?/admin/public
"""
OPEN_PATHS = r"""
/ //x /admins /x/admin /admin/public/a%2Fb /status/x /caf%C3%A9 /100%25 /a%2520b /a;b=c /a..b /?a=/admin
"""


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackProxy]:
    directory = tmp_path_factory.mktemp("haproxy")
    proxy = LoopbackProxy(directory)
    proxy.write([Backend(route, "127.0.0.1") for route in ROUTES], {"mixed.test": self_signed("mixed.test")})
    assert not proxy.check()
    (directory / "nginx.conf").write_text(NGINX_CONFIG)
    with proxy.running(), proxy.beside("nginx", "-p", str(directory), "-c", "nginx.conf", "-e", "nginx.log"):
        asyncio.run(eventually(lambda: proxy.is_ready() and proxy.outcome("open.test") == 200))
        yield proxy


def send(proxy: LoopbackProxy, target: str, headers: str = "Host: shop.test") -> tuple[int, str]:
    """Unlike http.client, send the request as it is."""
    with proxy.connect(80) as stream, closing(http.client.HTTPResponse(stream)) as response:
        stream.sendall(f"GET {target} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n".encode())
        response.begin()
        return response.status, response.read().decode("latin-1")


@pytest.mark.parametrize("path", REFUSED_PATHS.split())
def test_another_spelling_of_a_protected_path_is_refused(proxy: LoopbackProxy, path: str):
    assert send(proxy, path)[0] == 400


@pytest.mark.parametrize("path", OPEN_PATHS.split())
def test_other_paths_reach_the_service_unchanged(proxy: LoopbackProxy, path: str):
    status, body = send(proxy, path)
    assert (status, body.split()[-1]) == (200, path)


@pytest.mark.parametrize(
    ("port", "host", "path", "status"),
    [
        (80, "shop.test", "/admin/x", 403),
        (80, "SHOP.test.:80", "/admin", 403),
        (80, "shop.test", "/" + "a" * 8192, 414),
        (443, "mixed.test", "/", 200),
        (443, "mixed.test", "/admin", 400),
        (80, "reverse.test", "/admin", 308),
        (80, "reverse.test", "/%61dmin", 400),
        (80, "a.wild.test", "//admin", 400),
        (80, "open.test", "//%61dmin;%2f", 200),
        (80, "closed.test", f"/.well-known/acme-challenge/{'a' * 43}", 200),
        (80, "local.test", "/", 200),
        (80, "ipv6.test", "/", 403),
    ],
    ids=lambda value: str(value)[:20],
)
def test_hosts_and_protocols(proxy: LoopbackProxy, port: int, host: str, path: str, status: int):
    assert proxy.outcome(host, path, port=port) == status


@pytest.mark.parametrize(
    ("target", "headers"),
    [
        ("http://closed.test/", "Host: open.test"),
        ("http://open.test/", "Host: closed.test"),
        ("http://open.test@closed.test/", "Host: open.test"),
        ("/", "Host: closed.test\r\nHost: open.test"),
        ("/", "Host: open.test\r\nHost: closed.test"),
    ],
)
def test_a_request_with_two_hosts_does_not_reach_the_protected_one(proxy: LoopbackProxy, target: str, headers: str):
    assert not send(proxy, target, headers)[1].startswith("closed.test")


def test_the_same_holds_over_http2_where_haproxy_offers_it(proxy: LoopbackProxy):
    responses = [proxy.curl("mixed.test", "--path-as-is", path=path).stdout for path in ("/x?a=b", "//%61dmin")]
    assert [response.split()[1] for response in responses] == ["200", "400"]


def test_headers_that_replace_the_path_or_hide_later_requests_are_removed(proxy: LoopbackProxy):
    headers = "Host: shop.test\r\nX-Original-URL: /admin\r\nUpgrade: h2c\r\nConnection: upgrade"
    assert send(proxy, "/", headers) == (200, "shop.test / / ")


def test_random_spellings_never_name_a_protected_path(proxy: LoopbackProxy):
    generator, served = random.Random(1), 0
    words = ["admin", "admin", "public", "status", "v1", "x", "..", ".", ""]
    separators = [*"//////\\", "%2f", "%5C", "%252f", ";a/", "%3b/", ";", "./", "%20/", "%3f", "%23/"]

    def spell(letter: str) -> str:
        return generator.choices([letter, letter.upper(), f"%{ord(letter):x}", f"%25{ord(letter):x}"], [30, 1, 1, 1])[0]

    for _ in range(500):
        segments = ("".join(map(spell, word)) for word in generator.choices(words, k=generator.randint(1, 4)))
        path = "/" + "".join(segment + generator.choice(separators) for segment in segments)
        status, body = send(proxy, path)
        if status == 200:
            served += 1
            by_nginx, received = body.split(" ", 1)[1].rstrip().rsplit(" ", 1)
            for reading in (by_nginx, *readings(received)):
                assert not re.match(r"/admin(?!/public(/|$))(/|$)|/status/?$", reading), (path, reading)
    assert served > 80


def readings(path: str) -> Iterator[str]:
    """Yield what other servers make of a path: Tomcat, IIS, and a second proxy in front of either."""
    for text in (path, unquote(path)):
        for decoded in (unquote(re.sub(";[^/]*", "", text)), unquote(text).replace("\\", "/").lower()):
            segments: list[str] = []
            for segment in decoded.split("/"):
                segments = segments[:-1] if segment == ".." else [*segments, *filter(None, [segment.rstrip(". ")])]
            yield "/" + "/".join(segments)
