"""A real HAProxy applies the options of routes, and treats their values as text."""

import asyncio
import gzip
import http.client
import random
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from lib.routes.haproxy import LoopbackProxy, self_signed
from lib.util.timeouts import eventually

from pyswarm.cli.flags.values import parse_route
from pyswarm.common.validation.route_inheritance import with_inherited_options
from pyswarm.manager.features.routes.haproxy.config import OPTION_BYTES_MAX, option_bytes
from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.manager.features.routes.htpasswd import parse_htpasswd
from pyswarm.proto.model.routes import ProxySpec, ResponseHeader, Route, RouteOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

HEADERS = (ResponseHeader("X-Frame-Options", "DENY"), ResponseHeader("Server"))
LARGEST_HEADERS = tuple(ResponseHeader(f"x-{number:02}", "v" * 124) for number in range(32))
SMALL_LIMIT, LARGE_LIMIT = 1000, 200_000
STRIPPED = RouteOptions(strip_prefix=True)
INHERITING = [
    parse_route(f"target=9000,{text}")
    for text in (
        "host=staff.test,basic-auth=users,hsts=60s,response-headers=X-Frame-Options=DENY",
        "host=staff.test,path=/reports,inherit,timeout=30m",
        "host=staff.test,path=/health,inherit=false",
        "host=lan.test,allow=192.0.2.0/24",
        "host=lan.test,path=/reports,inherit",
        "host=gone.test,path=/reports,inherit",
    )
]
PREFLIGHT = ("-XOPTIONS", "-HOrigin: https://app.test", "-HAccess-Control-Request-Method: PUT")
PASSWORDS = {"users": parse_htpasswd(b"ann:$2y$04$" + b"." * 53)}
CURL_TRANSFER_ERRORS = (55, 56)


class Handler(BaseHTTPRequestHandler):
    """Reports the request in headers, and adds the query's parameters as headers. /slow and /upgrade stay silent."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        target = self.requestline.split()[1]
        body_bytes = len(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        while "Transfer-Encoding" in self.headers and (size := int(self.rfile.readline() or b"0", 16)):
            body_bytes += len(self.rfile.read(size + 2)) - 2
        if target == "/upgrade":
            self.wfile.write(b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: test\r\n\r\n")
        if target in ("/slow", "/upgrade"):
            self.rfile.read()
        self.close_connection = True
        if target in ("/slow", "/upgrade", "/close"):
            return
        body = b"text " * (100_000 if target == "/large" else 100)
        headers = {"server": "test", "connection": "close", "content-length": len(body), "x-target": target}
        headers |= {"x-prefix": self.headers["X-Forwarded-Prefix"], "x-body-bytes": body_bytes}
        lines = [f"{name}: {value}\r\n" for name, value in (*headers.items(), *parse_qsl(urlsplit(target).query))]
        self.wfile.write(f"HTTP/1.1 200 OK\r\n{''.join(lines)}\r\n".encode() + body)

    do_POST = do_OPTIONS = do_GET


def backend(host: str, path: str = "", protocol: str = "https", port: int = 9000, **options: Any) -> Backend:
    return Backend(Route(host, path, port, protocol, options=RouteOptions(**options)), "127.0.0.1")


@contextmanager
def serving(proxy: LoopbackProxy) -> Iterator[None]:
    with proxy.running(), ThreadingHTTPServer(("", 0), Handler, bind_and_activate=False) as server:
        server.socket.close()
        server.socket = proxy.listen(9000)
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            asyncio.run(eventually(proxy.is_ready))
            yield
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackProxy]:
    proxy = LoopbackProxy(tmp_path_factory.mktemp("haproxy"))
    marked = {"hsts_seconds": 60, "response_headers": HEADERS}
    backends = [
        backend("www.test", port=0, redirect="shop.test", response_headers=HEADERS),
        backend("strict.test", port=0, redirect="shop.test", **marked),
        backend("old.test", "", "http", redirect="shop.test"),
        backend("away.test", "", "http", redirect="elsewhere.test"),
        backend("shop.test", max_body_bytes=SMALL_LIMIT, timeout_seconds=0.3, **marked),
        backend("shop.test", "/denied", allow=("192.0.2.0/24",), **marked),
        backend("shop.test", "/password", basic_auth="users", **marked),
        Backend(backend("shop.test", "/new", **marked).route, ""),
        backend("prefix.test", "/api", strip_prefix=True),
        backend("prefix.test", "/v1/a.b", strip_prefix=True),
        Backend(Route("prefix.test", "/one", 9000, is_exact_path=True, options=STRIPPED), "127.0.0.1"),
        backend("cors.test", basic_auth="users", cors_preflight=True),
        backend("cors.test", "/denied", basic_auth="users", cors_preflight=True, allow=("192.0.2.0/24",)),
        backend("cors.test", "/strict", basic_auth="users"),
        backend("cors.test", "/grpc", basic_auth="users", backend="h2c"),  # makes the host offer HTTP/2
        *(Backend(route, "127.0.0.1") for route in with_inherited_options(INHERITING)),
        backend("gzip.test", compress=True),
        backend("upload.test", max_body_bytes=LARGE_LIMIT, websocket_timeout_seconds=0.1),
        backend("headers.test", response_headers=LARGEST_HEADERS, hsts_seconds=60, compress=True),
    ]
    certificates = dict.fromkeys((each.route.host for each in backends), self_signed("shop.test"))
    proxy.write(backends, certificates, ProxySpec(trusted_proxies=("127.0.0.1/32",)), PASSWORDS)
    assert not proxy.check()
    with serving(proxy):
        yield proxy


def request(
    proxy: LoopbackProxy, host: str, path: str = "/", body: bytes | None = None, **headers: str
) -> tuple[http.client.HTTPResponse, bytes]:
    with closing(http.client.HTTPConnection(host)) as connection:
        connection.sock = proxy.handshake(host)
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request("POST" if body else "GET", path, body, fields)
        response = connection.getresponse()
        return response, response.read()


@pytest.mark.parametrize(
    ("port", "host", "path", "location"),
    [
        (443, "www.test", "/a%20b?c=d", "https://shop.test/a%20b?c=d"),
        (80, "www.test", "/a?b", "https://shop.test/a?b"),
        (80, "strict.test", "/a", "https://strict.test/a"),
        (443, "strict.test", "/a", "https://shop.test/a"),
        (80, "old.test", "/", "https://shop.test/"),
        (80, "away.test", "/a", "http://elsewhere.test/a"),
    ],
)
def test_a_redirect_keeps_path_and_query(proxy: LoopbackProxy, port: int, host: str, path: str, location: str):
    response, _ = proxy.get(host, path, port=port)
    assert (response.status, response.headers["Location"]) == (308, location)


def test_a_redirect_keeps_the_scheme_that_a_trusted_proxy_reports(proxy: LoopbackProxy):
    response, _ = proxy.get("away.test", "/a", headers={"X-Forwarded-Proto": "https"})
    assert response.headers["Location"] == "https://elsewhere.test/a"


@pytest.mark.parametrize("path", ["//other.test/", "/\\other.test", "@other.test/", ".other.test", "*", "?@other.test"])
def test_no_request_chooses_the_host_of_a_redirect(proxy: LoopbackProxy, path: str):
    response, _ = proxy.get("www.test", path, headers={"X-Forwarded-Host": "other.test"})
    assert response.status == 400 or urlsplit(response.headers["Location"]).netloc == "shop.test"


@pytest.mark.parametrize(
    ("path", "target", "prefix"),
    [
        ("/api", "/", "/api"),
        ("/api?a=/b", "/?a=/b", "/api"),
        ("/api/", "/", "/api"),
        ("/api/api/a%2Fb//c/?d=%20", "/api/a%2Fb//c/?d=%20", "/api"),
        ("/api//other.test", "/other.test", "/api"),
        ("/api/\\/other.test", "/other.test", "/api"),
        ("/v1/a.b/c", "/c", "/v1/a.b"),
    ],
)
def test_the_prefix_is_removed_and_reported(proxy: LoopbackProxy, path: str, target: str, prefix: str):
    response, _ = request(proxy, "prefix.test", path, X_Forwarded_Prefix="/forged")
    assert (response.headers["x-target"], response.headers["x-prefix"]) == (target, prefix)
    assert f"x-target: {target}\n" in proxy.curl("prefix.test", "--path-as-is", path=path).stdout


@pytest.mark.parametrize(
    ("path", "location"),
    [("/api", "/api/"), ("/api?a=/b", "/api/?a=/b"), ("/v1/a.b", "/v1/a.b/"), ("/api/", None), ("/one", None)],
)
def test_a_browser_is_redirected_below_a_stripped_prefix(proxy: LoopbackProxy, path: str, location: str | None):
    response, _ = request(proxy, "prefix.test", path, Accept="text/html,application/xhtml+xml,*/*;q=0.8")
    assert (response.status, response.headers["Location"]) == (302 if location else 200, location)
    assert request(proxy, "prefix.test", path, b"form", Accept="text/html,application/xhtml+xml")[0].status == 200
    java_default = "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2"
    assert request(proxy, "prefix.test", path, Accept=java_default)[0].status == 200


@pytest.mark.parametrize(
    ("host", "path", "status", "has_headers"),
    [
        ("staff.test", "/reports", 401, True),
        ("staff.test", "/health", 200, False),
        ("lan.test", "/reports", 403, False),
        ("gone.test", "/reports", 403, False),
    ],
)
def test_a_path_inherits_or_is_closed(proxy: LoopbackProxy, host: str, path: str, status: int, has_headers: bool):
    response, _ = request(proxy, host, path)
    assert response.status == status
    assert [name in response.headers for name in ("Strict-Transport-Security", "X-Frame-Options")] == [has_headers] * 2


@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
def test_a_preflight_gets_the_cors_headers_and_nothing_else(proxy: LoopbackProxy, protocol: str):
    path = "/?access-control-allow-origin=https://app.test&access-control-allow-methods=GET,PUT"
    status, *lines = proxy.curl("cors.test", protocol, *PREFLIGHT, path=path).stdout.strip().splitlines()
    assert status.split()[:2] == [protocol.replace("--http", "HTTP/"), "204"]
    assert set(lines) - {"content-length: 0", "connection: close"} == {
        "access-control-allow-origin: https://app.test",
        "access-control-allow-methods: GET,PUT",
    }


def test_a_preflight_is_not_logged_as_a_failure(tmp_path: Path, capfd: pytest.CaptureFixture[str]):
    lines: list[str] = []

    def has_logged_the_failure() -> bool:
        lines.extend(line for line in capfd.readouterr().err.splitlines() if line.startswith("request failed"))
        return any("status=502" in line for line in lines)

    proxy = LoopbackProxy(tmp_path)
    backends = [backend("cors.test", basic_auth="users", cors_preflight=True)]
    proxy.write(backends, {"cors.test": self_signed("cors.test")}, password_files=PASSWORDS)
    with serving(proxy):
        assert proxy.curl("cors.test", *PREFLIGHT).stdout.split()[1] == "204"
        proxy.curl("cors.test", *PREFLIGHT, path="/close")
        asyncio.run(eventually(has_logged_the_failure))
    assert len(lines) == 1, lines


@pytest.mark.parametrize(
    ("path", "options", "status"),
    [
        ("/strict", PREFLIGHT, 401),
        ("/%73trict", PREFLIGHT, 400),
        ("/denied", PREFLIGHT, 403),
        ("/", PREFLIGHT[:2], 401),
        ("/", PREFLIGHT[1:], 401),
        ("/", (*PREFLIGHT, "-dform", "--http1.1"), 401),
        ("/", (*PREFLIGHT, "-dform", "--http2", "-HContent-Length:"), 401),
        ("/", (*PREFLIGHT, "-dform", "--http1.1", "-HTransfer-Encoding: chunked"), 401),
        ("/", (*PREFLIGHT, "-HX-HTTP-Method-Override: DELETE"), 401),
        ("/", (*PREFLIGHT, "-uann:wrong"), 401),
    ],
)
def test_only_a_preflight_passes_without_the_password(proxy: LoopbackProxy, path: str, options: tuple, status: int):
    assert proxy.curl("cors.test", *options, path=path).stdout.split()[1] == str(status)


@pytest.mark.parametrize(
    ("path", "body", "status", "text"),
    [
        ("/?x-frame-options=SAMEORIGIN&strict-transport-security=max-age%3D1", None, 200, b"text"),
        ("/password", None, 401, b""),
        ("/denied", None, 403, b""),
        ("/", b"x" * (SMALL_LIMIT + 1), 413, b"The request is too large."),
        ("/close", None, 502, b"The service sent no valid response."),
        ("/new", None, 503, b"The service is unavailable."),
        ("/slow", None, 504, b"The service did not respond in time."),
    ],
    ids=lambda value: str(value) if isinstance(value, int) else "",
)
def test_every_response_has_the_headers(proxy: LoopbackProxy, path: str, body: bytes | None, status: int, text: bytes):
    response, content = request(proxy, "shop.test", path, body)
    assert response.status == status
    assert content.startswith(text)
    assert response.headers.get_all("X-Frame-Options") == ["DENY"]
    assert response.headers.get_all("Strict-Transport-Security") == ["max-age=60"]
    assert "Server" not in response.headers


@pytest.mark.parametrize(("port", "hsts"), [(80, None), (443, "max-age=60")])
def test_a_redirect_has_the_headers_and_hsts_only_over_https(proxy: LoopbackProxy, port: int, hsts: str | None):
    headers = proxy.get("strict.test", port=port)[0].headers
    assert (headers["X-Frame-Options"], headers["Strict-Transport-Security"]) == ("DENY", hsts)


def test_the_largest_headers_fit_into_a_response_that_fills_the_buffer(proxy: LoopbackProxy):
    for _ in range(10):
        response, _ = request(proxy, "headers.test", "/large")
        assert (response.status, response.headers["x-31"]) == (200, "v" * 124)


@pytest.mark.parametrize(
    ("query", "accepted", "encoding", "vary"),
    [
        ("content-type=text/html;charset=utf-8", "br, gzip", "gzip", "Accept-Encoding"),
        ("content-type=application/json&vary=Cookie", "gzip", "gzip", "Cookie,Accept-Encoding"),
        ("content-type=text/html", "identity", None, "Accept-Encoding"),
        ("content-type=text/event-stream", "gzip", None, ""),
        ("content-type=image/png", "gzip", None, ""),
        ("content-type=text/html&content-encoding=br", "br, gzip", "br", ""),
    ],
)
def test_only_plain_text_is_compressed(
    proxy: LoopbackProxy, query: str, accepted: str, encoding: str | None, vary: str
):
    response, body = request(proxy, "gzip.test", f"/?{query}", Accept_Encoding=accepted)
    assert (response.headers["Content-Encoding"], ",".join(response.headers.get_all("Vary", []))) == (encoding, vary)
    assert (gzip.decompress(body) if encoding == "gzip" else body) == b"text " * 100


def test_a_route_without_the_option_is_not_compressed(proxy: LoopbackProxy):
    response, _ = request(proxy, "upload.test", "/?content-type=text/html", Accept_Encoding="gzip")
    assert "Content-Encoding" not in response.headers


def test_an_idle_upgraded_connection_is_closed_after_its_timeout(proxy: LoopbackProxy):
    with proxy.handshake("upload.test") as stream:
        stream.sendall(b"GET /upgrade HTTP/1.1\r\nHost: upload.test\r\nConnection: upgrade\r\nUpgrade: test\r\n\r\n")
        assert stream.recv(4096).startswith(b"HTTP/1.1 101")
        assert stream.recv(4096) == b""


@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
@pytest.mark.parametrize(
    ("host", "size", "is_sized", "status"),
    [
        ("shop.test", SMALL_LIMIT, True, 200),
        ("shop.test", SMALL_LIMIT + 1, True, 413),
        ("shop.test", SMALL_LIMIT, False, 200),
        ("shop.test", SMALL_LIMIT + 1, False, 413),
        ("shop.test", 500_000, False, 413),
        ("upload.test", LARGE_LIMIT, True, 200),
        ("upload.test", LARGE_LIMIT + 1, True, 413),
        ("upload.test", 60_000, False, 200),
        ("upload.test", 66_000, False, 411),
        ("upload.test", LARGE_LIMIT + 1, False, 411),
    ],
)
def test_no_body_above_the_limit_reaches_the_service(
    proxy: LoopbackProxy, tmp_path: Path, protocol: str, host: str, size: int, is_sized: bool, status: int
):
    framing = () if is_sized else ("-HTransfer-Encoding: chunked",)
    check_upload(proxy, tmp_path, host, size, status, protocol, *framing)


def check_upload(proxy: LoopbackProxy, directory: Path, host: str, size: int, status: int, *options: str) -> None:
    (directory / "body").write_bytes(bytes(size))
    result = proxy.curl(host, *options, "-HExpect:", "--data-binary", f"@{directory}/body")
    assert (f"x-body-bytes: {size}\n" in result.stdout) == (status == 200)
    # HAProxy closes the connection after a refusal, and curl may notice that first while it is still sending.
    was_cut_off = size > LARGE_LIMIT and result.returncode in CURL_TRANSFER_ERRORS
    assert was_cut_off or result.stdout.split()[1] == str(status)


@pytest.mark.parametrize("length", [2**32 + 1, 2**63 - 1])
def test_a_huge_length_does_not_overflow(proxy: LoopbackProxy, length: int):
    assert request(proxy, "shop.test", Content_Length=str(length))[0].status == 413


@pytest.mark.parametrize(("count", "length"), [(0, 0), (1, 60_000), (1, 72_000), (1000, 1), (1000, 40)])
def test_large_headers_do_not_hide_a_chunked_body(proxy: LoopbackProxy, tmp_path: Path, count: int, length: int):
    """The proxy removes these headers after they have filled its buffer."""
    headers = ["-HTransfer-Encoding: chunked", *(f"-Hx-forwarded-{number}: {'v' * length}" for number in range(count))]
    check_upload(proxy, tmp_path, "upload.test", LARGE_LIMIT + 1, 411, "--http1.1", *headers)


@pytest.mark.parametrize("seed", range(2))
def test_values_stay_text(tmp_path: Path, seed: int):
    rng, proxy = random.Random(seed), LoopbackProxy(tmp_path)
    fragments = [
        *"\"'%$#\\ {}[](),;é→a",
        "  ",
        "%[src]",
        "%ci",
        "${PATH}",
        "$PATH",
        "\\x41",
        "\\n",
        " if FALSE",
        "%{+Q}o",
    ]
    values = [*fragments, *("".join(rng.choices(fragments, k=rng.randint(2, 12))) for _ in range(200))]
    values = [value.strip() for value in values if value.strip()]
    groups = [{f"x-{n}": value for n, value in enumerate(values[start::8])} for start in range(8)]
    backends = [
        backend(f"{number}.test", "", "http", 8000, response_headers=tuple(map(ResponseHeader, group, group.values())))
        for number, group in enumerate(groups)
    ]
    proxy.write([*backends, backend("odd.test", "", "http", redirect="a b\n%[src]$PATH#'\"")], {})
    assert not proxy.check()
    with serving(proxy):
        for number, group in enumerate(groups):
            headers = proxy.get(f"{number}.test")[0].headers
            assert {name: headers[name].encode("latin-1").decode() for name in group} == group
        assert proxy.get("odd.test")[0].headers["Location"] == "http://a%20b%0A%25%5Bsrc%5D%24PATH%23%27%22/"


@pytest.mark.thorough
def test_a_reload_logs_no_warning_unless_it_fails(tmp_path: Path, capfd: pytest.CaptureFixture[str]):
    proxy, lines = LoopbackProxy(tmp_path), list[str]()

    def has_logged(text: str) -> bool:
        lines.extend("".join(capfd.readouterr()).splitlines())
        return any(text in line for line in lines)

    proxy.write([], {})
    with serving(proxy):
        proxy.write([backend("a.test", "", "http")], {})
        asyncio.run(eventually(lambda: proxy.get("a.test")[0].status == 200))
        proxy.write([], {"a.test": b"not a certificate"})
        asyncio.run(eventually(lambda: has_logged("Loading failure")))
        assert proxy.get("a.test")[0].status == 200
    failure = next(number for number, line in enumerate(lines) if "[ALERT]" in line)
    assert [line for line in lines[:failure] if not line.startswith("[NOTICE]")] == []


@pytest.mark.thorough
def test_a_thousand_routes_with_distinct_options_reload(tmp_path: Path):
    def write(value: str) -> None:
        headers = [(ResponseHeader("x-route", f"{value}-{number}"),) for number in range(1000)]
        backends = [backend(f"{n}.test", "", "http", response_headers=each) for n, each in enumerate(headers)]
        assert option_bytes((each.route for each in backends), {}) <= OPTION_BYTES_MAX
        proxy.write(backends, {})

    proxy = LoopbackProxy(tmp_path)
    write("old")
    with serving(proxy):
        write("new")
        asyncio.run(eventually(lambda: proxy.get("999.test")[0].headers["x-route"] == "new-999"))
