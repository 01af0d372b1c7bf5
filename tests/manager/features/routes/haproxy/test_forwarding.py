"""A real HAProxy behind a front. 127.0.0.1 is trusted, and 127.0.0.9 is a direct client."""

import asyncio
import http.client
import socket
import ssl
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import unquote

import pytest
from lib.routes.haproxy import THUMBPRINT, LoopbackProxy, certificate_of, self_signed
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.proto.model.routes import ProxySpec, Route, RouteOptions

pytestmark = pytest.mark.kernel

TRUSTED = ("127.0.0.1/32", "10.0.0.0/8", "2001:db8:f::/48")
ALLOWED = ("192.0.2.66/32", "127.0.0.1/32")
CERTIFICATE = self_signed("shop.test")
TOKEN = "a" * 43
HTTPS = "X-Forwarded-Proto: https"


@contextmanager
def running(directory: Path, spec: ProxySpec) -> Iterator[LoopbackProxy]:
    proxy = LoopbackProxy(directory)
    backends = [
        Backend(Route("shop.test", "", 8000, "https"), "127.0.1.1"),
        Backend(Route("plain.test", "", 8000, "http"), "127.0.1.2"),
        Backend(Route("new.test", "", 8000, "https"), "127.0.1.3", lacks_certificate=True),
        Backend(Route("staff.test", "", 8000, "http", options=RouteOptions(allow=ALLOWED)), "127.0.1.4"),
    ]
    proxy.write(backends, {"shop.test": CERTIFICATE}, spec)
    with proxy.running():
        asyncio.run(eventually(proxy.is_ready))
        yield proxy


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackProxy]:
    with running(tmp_path_factory.mktemp("front"), ProxySpec(trusted_proxies=TRUSTED)) as proxy:
        yield proxy


def send(stream: socket.socket, host: str, *headers: str) -> dict[str, str]:
    """Return the status, the location, and the X-Forwarded-* headers that the service got, without that prefix."""
    stream.sendall("\r\n".join(("GET / HTTP/1.1", f"Host: {host}", *headers, "", "")).encode())
    with http.client.HTTPResponse(stream) as response:
        response.begin()
        fields = [line.split(": ", 1) for line in unquote(response.read().decode()).splitlines() if ": " in line]
    forwarded = [(name.removeprefix("x-forwarded-"), value) for name, value in fields if "forwarded" in name]
    assert len(forwarded) == len(dict(forwarded))
    return {"status": str(response.status), "location": response.headers["Location"], **dict(forwarded)}


def request(proxy: LoopbackProxy, host: str, *headers: str, port: int = 80, preface: bytes = b"") -> dict[str, str]:
    with proxy.handshake(None) if port == 443 else proxy.connect(port) as stream:
        stream.sendall(preface)
        return send(stream, host, *headers)


def direct_request(proxy: LoopbackProxy, host: str, *options: str) -> str:
    command = ("curl", "-si", "--noproxy", "*", "--interface", "127.0.0.9", "-H", f"Host: {host}", *options)
    result = subprocess.run(proxy.in_namespace(*command, "http://127.0.0.1/"), capture_output=True, check=False)
    return unquote(result.stdout.decode())


@pytest.mark.parametrize(
    ("lines", "client"),
    [
        ([], "127.0.0.1"),
        (["192.0.2.66, 203.0.113.7"], "203.0.113.7"),
        (["192.0.2.66", "203.0.113.7,10.0.0.1", "2001:db8:f::1"], "203.0.113.7"),
        (["10.0.0.2, 10.0.0.1"], "10.0.0.2"),
        (["203.0.113.7:4711, 10.0.0.1:80"], "203.0.113.7"),
        (["2001:db8::7"], "2001:db8::7"),
        (["[2001:db8::7]:4711, [2001:db8:f::1]"], "2001:db8::7"),
        (["203.0.113.7, ::ffff:10.0.0.1"], "203.0.113.7"),
        (['192.0.2.66, ", 203.0.113.7'], "203.0.113.7"),
        (['192.0.2.66"\\, 203.0.113.7'], "203.0.113.7"),
        (["192.0.2.66," * 3000 + "203.0.113.7"], "203.0.113.7"),
        (["203.0.113.7" + ",10.0.0.1" * 7], "203.0.113.7"),
        (["192.0.2.66" + ",10.0.0.1" * 8], "0.0.0.0"),
        (["192.0.2.66, unknown"], "0.0.0.0"),
        (["192.0.2.66, 10.0.0.1x"], "0.0.0.0"),
        (["192.0.2.66 203.0.113.7"], "0.0.0.0"),
        (["192.0.2.66, , 10.0.0.1"], "0.0.0.0"),
        (["192.0.2.66,"], "0.0.0.0"),
        (["192.0.2.66", ""], "0.0.0.0"),
    ],
    ids=lambda value: str(value)[-40:],
)
def test_the_client_is_the_rightmost_untrusted_address(proxy: LoopbackProxy, lines: list[str], client: str):
    assert request(proxy, "plain.test", *(f"X-Forwarded-For: {line}" for line in lines))["for"] == client


def test_an_allow_list_sees_the_client_and_fails_closed(proxy: LoopbackProxy):
    for line, status in (("192.0.2.66", "200"), ("192.0.2.66, 203.0.113.7", "403"), ("192.0.2.66, unknown", "403")):
        assert request(proxy, "staff.test", f"X-Forwarded-For: {line}")["status"] == status


def test_each_request_on_a_connection_has_its_own_client(proxy: LoopbackProxy):
    with proxy.connect(80) as stream:
        for client in ("203.0.113.7", "2001:db8::7", "203.0.113.8"):
            assert send(stream, "plain.test", f"X-Forwarded-For: {client}")["for"] == client
        assert send(stream, "plain.test")["for"] == "127.0.0.1"


@pytest.mark.parametrize(
    ("port", "host", "headers", "expected"),
    [
        (80, "shop.test", [HTTPS, "X-Forwarded-Host: other"], {"proto": "https", "port": "443", "host": "shop.test"}),
        (80, "shop.test", ["X-Forwarded-Proto: wss", "X-Forwarded-Port: 8443"], {"proto": "https", "port": "8443"}),
        (80, "shop.test:444", [HTTPS, "X-Forwarded-Port: 8443"], {"port": "444"}),
        (80, "shop.test", [HTTPS, "X-Forwarded-Port: 1/x"], {"port": "443"}),
        (80, "shop.test", [HTTPS, "X-Forwarded-Proto: http"], {"location": "https://shop.test/"}),
        (80, "plain.test", [HTTPS], {"proto": "https"}),
        (80, "new.test", [HTTPS], {"proto": "https"}),
        (80, "new.test", [], {"location": "https://new.test/"}),
        (80, "other.test", [HTTPS], {"status": "404"}),
        (443, "shop.test", [], {"proto": "https"}),
        (443, "shop.test", ["X-Forwarded-Proto: http"], {"location": "https://shop.test/"}),
        (443, "plain.test", ["X-Forwarded-Proto: http"], {"proto": "http", "port": "80"}),
    ],
)
def test_the_clients_scheme_counts_and_not_the_fronts(
    proxy: LoopbackProxy, port: int, host: str, headers: list[str], expected: dict[str, str]
):
    assert expected.items() <= request(proxy, host, *headers, port=port).items()


def test_the_headers_of_a_direct_client_are_ignored(proxy: LoopbackProxy):
    output = direct_request(proxy, "plain.test", "-H", HTTPS, "-H", "X-Forwarded-For: 192.0.2.66")
    assert {"x-forwarded-for: 127.0.0.9", "x-forwarded-proto: http"} <= set(output.splitlines())
    assert " 404" in proxy.curl("plain.test", "--interface", "127.0.0.9").stdout


def test_an_untrusted_front_gets_the_remedy_instead_of_a_loop(proxy: LoopbackProxy):
    output = direct_request(proxy, "shop.test", "-H", HTTPS)
    assert all(text in output for text in (" 508", "127.0.0.9", "--trusted-proxies"))


@pytest.mark.long
def test_a_host_without_a_certificate_answers_challenges_and_is_not_redirected(tmp_path: Path):
    with running(tmp_path, ProxySpec()) as proxy:
        assert not proxy.check()
        response, body = proxy.get("new.test")
        assert (response.status, response.headers["Retry-After"], "no certificate yet" in body) == (503, "30", True)
        for host in ("new.test", "shop.test"):
            assert proxy.get(host, f"/.well-known/acme-challenge/{TOKEN}", port=443)[1] == f"{TOKEN}.{THUMBPRINT}"
        assert proxy.certificate("shop.test") == certificate_of(CERTIFICATE)
        with pytest.raises(ssl.SSLError):
            proxy.certificate("other.test")


@pytest.mark.long
def test_the_proxy_protocol_is_required_of_trusted_sources_and_refused_from_others(tmp_path: Path):
    def version_1(client: str, port: int = 80) -> bytes:
        return f"PROXY TCP4 {client} 192.0.2.1 4711 {port}\r\n".encode()

    signature, claim = b"\r\n\r\n\0\r\nQUIT\n", "X-Forwarded-For: 192.0.2.66"
    version_2 = signature + struct.pack("!BBH8BHH", 0x21, 0x11, 12, 203, 0, 113, 7, 192, 0, 2, 1, 4711, 80)
    with running(tmp_path, ProxySpec(trusted_proxies=TRUSTED, accepts_proxy_protocol=True)) as proxy:
        assert not proxy.check()
        for preface in (version_1("203.0.113.7"), version_2):
            outcome = request(proxy, "plain.test", claim, HTTPS, preface=preface)
            assert (outcome["for"], outcome["proto"]) == ("203.0.113.7", "http")
        assert request(proxy, "plain.test", claim, preface=version_1("10.0.0.1"))["for"] == "192.0.2.66"
        for host in ("shop.test", "plain.test"):
            outcome = request(proxy, host, claim, "X-Forwarded-Proto: http", preface=version_1("203.0.113.7", 443))
            assert (outcome["for"], outcome["proto"]) == ("203.0.113.7", "https")
        health_check = signature + struct.pack("!BBH", 0x20, 0, 0)
        assert request(proxy, "plain.test", preface=health_check)["for"] == "127.0.0.1"
        with pytest.raises(ConnectionError):
            request(proxy, "plain.test")
        assert "x-forwarded-for: 127.0.0.9" in direct_request(proxy, "plain.test")
        assert " 400" in direct_request(proxy, "plain.test", "--haproxy-protocol")


@pytest.mark.long
@pytest.mark.parametrize(
    ("http_port", "host", "location"),
    [
        (8080, "shop.test:8080", "https://shop.test:8443/"),
        (8080, "shop.test", "https://shop.test/"),
        (80, "shop.test", "https://shop.test:8443/"),
    ],
)
def test_a_redirect_names_the_published_port_only_for_direct_clients(
    tmp_path: Path, http_port: int, host: str, location: str
):
    with running(tmp_path, ProxySpec(http_port=http_port, https_port=8443)) as proxy:
        assert request(proxy, host)["location"] == location
        assert request(proxy, "plain.test:8080")["port"] == "8080"
