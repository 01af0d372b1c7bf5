"""A real HAProxy serves requests with the rendered files."""

import asyncio
import random
import re
import ssl
import subprocess
from collections.abc import Iterator
from itertools import count, product
from pathlib import Path

import pytest
from lib.routes.haproxy import THUMBPRINT, LoopbackProxy, certificate_of, haproxy_command, self_signed
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.proto.model.routes import Route

pytestmark = pytest.mark.kernel

CERTIFICATES = {"a.test": self_signed("a.test", "shop.test", "extra.test")} | {
    host: self_signed(host) for host in ("shop.test", "*.wild.test")
}
CHALLENGE = "/.well-known/acme-challenge/"


def backend(number: int, host: str, path: str = "", protocol: str = "http", *, is_exact: bool = False) -> Backend:
    return Backend(Route(host, path, 8000, protocol, is_exact_path=is_exact), f"127.0.1.{number}" if number else "")


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackProxy]:
    proxy = LoopbackProxy(tmp_path_factory.mktemp("haproxy"))
    backends = [
        backend(1, "shop.test", "", "https"),
        backend(2, "shop.test", "/plain"),
        backend(3, "*.wild.test", "", "https"),
        backend(4, "", "/any"),
        backend(5, "text.test", "/${HOME}'%[src] #\n/"),
        backend(0, "new.test"),
    ]
    proxy.write(backends, CERTIFICATES)
    with proxy.running():
        asyncio.run(eventually(proxy.is_ready))
        yield proxy


@pytest.mark.parametrize(
    ("port", "host", "path", "expected"),
    [
        (443, "shop.test", "/", "127.0.1.1"),
        (443, "shop.test", "/plain", "127.0.1.1"),
        (443, "x.wild.test", "/x", "127.0.1.3"),
        (80, "SHOP.test.:80", "/plain?x=/../", "127.0.1.2"),
        (80, "shop.test", "/plain/a..b", "127.0.1.2"),
        (80, "shop.test", "/Plain", 308),
        (80, "127.0.0.1", "/any", "127.0.1.4"),
        (80, "[::1]:80", "/any", "127.0.1.4"),
        (80, "other.test", "/", 404),
        (80, "new.test", "/", 503),
        (80, "text.test", "/$%7BHOME%7D'%[src]%20%23%0A", "127.0.1.5"),
        (80, "shop.test/plain", "/", 400),
        (80, "shop.test", "/plain/../admin", 400),
        (80, "shop.test", "/plain/%2E%2e%2fadmin", 400),
        (80, "other.test", f"{CHALLENGE}short", 404),
        (80, "other.test", f"{CHALLENGE}{'a' * 43}<b>", 404),
    ],
)
def test_requests_are_routed_or_refused(proxy: LoopbackProxy, port: int, host: str, path: str, expected: object):
    assert proxy.outcome(host, path, port=port) == expected


def test_a_redirect_keeps_the_path_and_query(proxy: LoopbackProxy):
    assert proxy.get("shop.test:80", "/a?b=c")[0].headers["Location"] == "https://shop.test/a?b=c"


@pytest.mark.parametrize("host", ["shop.test", "other.test"])
def test_a_challenge_is_answered_for_any_host(proxy: LoopbackProxy, host: str):
    token = "aZ0_-" * 8
    assert proxy.get(host, CHALLENGE + token)[1] == f"{token}.{THUMBPRINT}"


def test_forwarding_headers_are_overwritten(proxy: LoopbackProxy):
    names = (
        "X-Forwarded-For",
        "X-Forwarded-Proto",
        "X-Forwarded-Prefix",
        "Forwarded",
        "X-Real-IP",
        "X_Forwarded_For",
        "X-Real_IP",
    )
    _, body = proxy.get("shop.test", port=443, headers=dict.fromkeys(names, "from-client"))
    assert "from-client" not in body
    expected = ("for: 127.0.0.1", "proto: https", "host: shop.test", "port: 443")
    assert {f"x-forwarded-{each}" for each in expected} <= set(body.splitlines())


def test_a_certificate_serves_only_the_host_of_its_route(proxy: LoopbackProxy):
    assert proxy.certificate("shop.test") == certificate_of(CERTIFICATES["shop.test"])
    for host in ("extra.test", "a.b.wild.test", None):
        with pytest.raises(ssl.SSLError):
            proxy.certificate(host)


def test_http2_is_negotiated_where_haproxy_reports_truncated_responses(proxy: LoopbackProxy):
    banner = subprocess.check_output((*haproxy_command(), "-v"), text=True)
    version = tuple(map(int, re.findall(r"\d+", banner)[:3]))
    is_fixed = version >= (3, 2) or (3, 0, 9) <= version < (3, 1) or (2, 8, 15) <= version < (2, 9)
    with proxy.handshake("shop.test", "h2") as stream:
        assert stream.selected_alpn_protocol() == ("h2" if is_fixed else None)


async def test_a_backend_connection_is_reused_but_not_for_ever(proxy: LoopbackProxy):
    # One client connection, because each of HAProxy's threads has its own pool.
    with proxy.handshake("shop.test") as stream:

        def source_port() -> bytes:
            stream.sendall(b"HEAD / HTTP/1.1\r\nHost: shop.test\r\n\r\n")
            return stream.recv(4096).partition(b"x-from:")[2].split()[0]

        await eventually(lambda: source_port() == source_port())
        first = source_port()
        await eventually(lambda: source_port() != first)


def expected_outcome(backends: list[Backend], host: str, path: str) -> str | int:
    hosts = {each.route.host for each in backends}
    owner = next((each for each in (host, f"*.{host.partition('.')[2]}") if each in hosts), "")
    matches = [
        (route.is_exact_path, len(route.path), each.address if route.protocol == "http" else 308)
        for each in backends
        if (route := each.route).host == owner
        and (path == route.path or (not route.is_exact_path and path.startswith(f"{route.path}/")))
    ]
    return max(matches)[2] if matches else 404


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_generated_routes_match_by_host_and_then_by_longest_path(tmp_path: Path, seed: int):
    rng, proxy = random.Random(seed), LoopbackProxy(tmp_path)
    prefixes = ["/a", "/ab", "/a/b", "/a/b/c", "/a.b", "/a-"]
    paths = [*prefixes, "/", "/a/"]
    matchers = [*product(["", *prefixes], [False]), *product(paths, [True])]
    keys = rng.sample(list(product(["", "*.x.test", "a.x.test", "x.test"], matchers)), 25)
    backends = [
        backend(number, host, path, rng.choice(["http", "http", "https"]), is_exact=is_exact)
        for number, (host, (path, is_exact)) in enumerate(keys, 1)
    ]
    proxy.write(backends, {})
    assert not proxy.check()
    with proxy.running():
        await eventually(proxy.is_ready)
        for host, path in product(["x.test", "a.x.test", "b.x.test", "c.a.x.test", "x.tests"], [*paths, "/a/bc", "/z"]):
            assert proxy.outcome(host, path) == expected_outcome(backends, host, path), (host, path)


@pytest.mark.long
async def test_the_last_of_many_changes_during_start_and_reloads_is_loaded(tmp_path: Path):
    proxy, numbers, outcomes = LoopbackProxy(tmp_path), count(), set()

    def has_reloaded_amid_changes() -> bool:
        number = next(numbers)
        proxy.write([backend(1 + number % 200, ""), backend(1, f"{number}.test")], {})
        if proxy.is_ready():
            outcomes.add(proxy.outcome(""))
        return len(outcomes) > 1

    proxy.write([], {})
    with proxy.running():
        await eventually(has_reloaded_amid_changes)
        proxy.write([backend(250, "")], {})
        await eventually(lambda: proxy.outcome("") == "127.0.1.250")


@pytest.mark.long
async def test_a_new_certificate_and_a_return_to_the_old_one_are_loaded(tmp_path: Path):
    proxy, old, new = LoopbackProxy(tmp_path), self_signed("a.test"), self_signed("a.test")
    proxy.write([], {"a.test": old})
    with proxy.running():
        await eventually(proxy.is_ready)
        for pem in (new, old):
            proxy.write([], {"a.test": pem})
            await eventually(lambda pem=pem: proxy.certificate("a.test") == certificate_of(pem))


@pytest.mark.long
async def test_a_thousand_hosts_with_their_certificates_are_served(tmp_path: Path):
    proxy, hosts = LoopbackProxy(tmp_path), [f"host-{number}.test" for number in range(1000)]
    certificates = {host: self_signed(host) for host in hosts}
    proxy.write([backend(1, host, "", "https") for host in hosts], certificates)
    with proxy.running():
        await eventually(proxy.is_ready)
        for host in hosts[::111]:
            assert proxy.certificate(host) == certificate_of(certificates[host])
            assert proxy.outcome(host, port=443) == "127.0.1.1"


@pytest.mark.long
async def test_a_stopping_proxy_answers_an_open_connection_and_then_exits(tmp_path: Path):
    proxy, request = LoopbackProxy(tmp_path), b"HEAD / HTTP/1.1\r\nHost: a.test\r\n\r\n"
    proxy.write([backend(1, "a.test", "", "https")], CERTIFICATES)
    with proxy.running() as process:
        await eventually(proxy.is_ready)
        with proxy.handshake("a.test") as stream:
            stream.sendall(request)
            assert b"200 OK" in stream.recv(4096)
            proxy.stop()
            await eventually(lambda: not proxy.is_ready())
            stream.sendall(request)
            assert b"connection: close" in stream.recv(4096)
        await eventually(lambda: process.poll() == 0)


@pytest.mark.long
async def test_the_container_fails_when_haproxy_does(tmp_path: Path):
    proxy = LoopbackProxy(tmp_path)
    proxy.write([], {"a.test": b"not a certificate"})
    with proxy.running() as process:
        await eventually(lambda: process.poll() == 1)
