"""A real HAProxy counts and logs requests, and reports which files it has loaded."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import pytest
from lib.routes.haproxy import LoopbackProxy
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy import statistics
from pyswarm.manager.features.routes.haproxy.maps import Backend, route_id
from pyswarm.proto.model.route_traffic import RouteTraffic
from pyswarm.proto.model.routes import ProxySpec, Route, RouteOptions

pytestmark = pytest.mark.kernel

SHOP, DOWN = Route("shop.test", "", 8000, "http"), Route("", "", 1, "http")
SLOW = Route("slow.test", "", 9000, "http", options=RouteOptions(timeout_seconds=0.3))
NEW = Route("*.new.test", "", 8000, "http")
BACKENDS = [*(Backend(route, "127.0.0.1") for route in (SHOP, DOWN, SLOW)), Backend(NEW, "")]


@contextmanager
def running_proxy(directory: Path, *, has_access_log: bool = False) -> Iterator[tuple[LoopbackProxy, IO[bytes]]]:
    """Yield the proxy and its standard output."""
    proxy = LoopbackProxy(directory)
    proxy.write(BACKENDS, {}, ProxySpec(has_access_log=has_access_log))
    assert not proxy.check()
    with proxy.running() as process:
        asyncio.run(eventually(proxy.is_ready))
        assert process.stdout is not None
        yield proxy, process.stdout


def exchange(proxy: LoopbackProxy, port: int, request: bytes) -> bytes:
    with proxy.connect(port) as stream, stream.makefile("rb") as reader:
        stream.sendall(request)
        return reader.read()


def traffic_of(proxy: LoopbackProxy, route: Route) -> RouteTraffic:
    response = exchange(proxy, statistics.COMMAND_PORT, statistics.TRAFFIC_COMMAND)
    traffic = statistics.parse_traffic(response, "task")
    assert traffic is not None
    return traffic.get(route_id(route), RouteTraffic())


@pytest.mark.long
def test_requests_errors_and_latency_are_counted_for_each_route(tmp_path: Path):
    with running_proxy(tmp_path) as (proxy, _), proxy.listen(9000) as listener, ThreadPoolExecutor() as pool:
        for host in ("shop.test", "shop.test", "shop.test", "a.new.test"):
            proxy.get(host)
        request = pool.submit(proxy.get, "slow.test")
        with listener.accept()[0] as connection:
            connection.sendall(b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
            request.result()
        assert proxy.outcome("slow.test") == 504
        shop, new, slow = (traffic_of(proxy, route).total for route in (SHOP, NEW, SLOW))
        assert [(sum(c.by_latency), c.client_errors, c.server_errors) for c in (shop, new, slow)] == [
            (3, 0, 0),
            (1, 0, 1),
            (2, 1, 1),
        ]
        assert any(slow.by_latency[statistics.LATENCY_BOUNDS_MILLISECONDS.index(500) :])
        assert traffic_of(proxy, SHOP).last_minute == shop


@pytest.mark.thorough
def test_a_reload_changes_the_generation_and_never_reports_lower_counters(tmp_path: Path):
    def reports_with_the_current_files() -> bool:
        response = exchange(proxy, statistics.COMMAND_PORT, statistics.TRAFFIC_COMMAND)
        if (traffic := statistics.parse_traffic(response, "task")) is None or not response:
            return False
        assert [sum(item.total.by_latency) for item in traffic.values()] == [1]
        return statistics.parse_generation(response) == (tmp_path / "etc/generation").read_text().strip()

    with running_proxy(tmp_path) as (proxy, _):
        proxy.get("shop.test")
        assert reports_with_the_current_files()
        asyncio.run(eventually(proxy.can_pass_on_tables))
        proxy.write(BACKENDS[:1], {})
        asyncio.run(eventually(reports_with_the_current_files))


@pytest.mark.long
def test_the_access_log_has_no_credentials_and_clients_cannot_forge_fields(tmp_path: Path):
    forged_host = f'a route="{route_id(SHOP)}" client=x.new.test'
    lines = []
    with running_proxy(tmp_path, has_access_log=True) as (proxy, output):
        for target, host in (
            (b'/a"\\b?token=hunter2', b"shop.test"),
            (b"http://me:hunter2@shop.test/absolute?hunter2", b"shop.test"),
            (b"/" + b"x" * 9000, b"down.test"),
            (b"/", forged_host.encode()),
        ):
            headers = b"Cookie: hunter2\r\nAuthorization: hunter2\r\nConnection: close"
            exchange(proxy, 80, b"GET %b HTTP/1.1\r\nHost: %b\r\n%b\r\n\r\n" % (target, host, headers))
            lines.append(output.readline().decode().rstrip())  # threads may log later requests first
    assert "hunter2" not in "".join(lines)
    served, _, failed, forged = filter(None, map(statistics.parse_log_line, lines))
    assert served[:9] == (
        False,
        200,
        "--",
        "127.0.0.1:8000",
        "shop.test",
        route_id(SHOP),
        "127.0.0.1",
        "GET",
        "/a%22\\b",
    )
    assert (failed.has_failed, failed.route_id, failed.host) == (True, route_id(DOWN), "down.test")
    assert forged.route_id in (route_id(NEW), "-")  # HAProxy 3.0 refuses such a host
    assert lines[2].startswith("request failed: status=503 termination_state=SC target=127.0.0.1:1 host=down.test ")
