"""A real HAProxy keeps a client on one task."""

import asyncio
from collections.abc import Iterator

import pytest
from lib.routes.haproxy import LoopbackProxy, self_signed
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy.files import digest
from pyswarm.manager.features.routes.haproxy.maps import Backend, PooledTask, TaskPool
from pyswarm.proto.model.routes import Route, RouteOptions

pytestmark = pytest.mark.kernel

VIRTUAL_IP = "127.0.0.1"
SHOP = {"a": "127.0.1.1", "b": "127.0.1.2", "starting": "127.0.1.3"}
UNREACHABLE = {f"gone{number}": f"192.0.2.{number}" for number in range(1, 6)}
"""The namespace has no route to these."""


def sticky(host: str, addresses: dict[str, str], protocol: str = "http") -> Backend:
    tasks = tuple(PooledTask(id, address, is_serving=id != "starting") for id, address in addresses.items())
    route = Route(host, "", 8000, protocol, options=RouteOptions(sticky=True))
    return Backend(route, VIRTUAL_IP, TaskPool(host, 8000, tasks))


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackProxy]:
    proxy = LoopbackProxy(tmp_path_factory.mktemp("haproxy"))
    backends = [
        sticky("shop.test", SHOP),
        sticky("vault.test", {"vault": "127.0.2.1"}, "https"),
        sticky("partly.test", UNREACHABLE | SHOP),
        sticky("replaced.test", UNREACHABLE),
    ]
    proxy.write(backends, {"vault.test": self_signed("vault.test")})
    assert not proxy.check()
    with proxy.running():
        asyncio.run(eventually(proxy.is_ready))
        yield proxy


def cookie_of(host: str, task_id: str) -> str:
    return f"pyswarm-{digest(host)[:8]}={digest(task_id)}"


def visit(proxy: LoopbackProxy, host: str, cookie: str = "") -> tuple[str, str]:
    """Return the address that answered, and the cookie that the proxy set."""
    response, request = proxy.get(host, headers={"Cookie": f"own=1; {cookie}"})
    assert "own=1" in request
    assert "pyswarm-" not in request
    return response.headers["x-to"], response.headers.get("set-cookie", "").partition(";")[0]


@pytest.mark.long
def test_new_clients_are_spread_over_the_serving_tasks_and_stay_there(proxy: LoopbackProxy):
    cookies = dict(visit(proxy, "shop.test") for _ in range(30))
    assert cookies.keys() == {SHOP["a"], SHOP["b"]}
    for address, cookie in cookies.items():
        assert {visit(proxy, "shop.test", cookie) for _ in range(4)} == {(address, "")}


def test_a_cookie_from_a_proxy_that_reloaded_sooner_is_honoured(proxy: LoopbackProxy):
    assert visit(proxy, "shop.test", cookie_of("shop.test", "starting")) == (SHOP["starting"], "")


@pytest.mark.parametrize(("host", "port", "extra"), [("shop.test", 80, []), ("vault.test", 443, ["Secure"])])
def test_the_cookie_has_safe_attributes(proxy: LoopbackProxy, host: str, port: int, extra: list[str]):
    headers = proxy.get(host, port=port)[0].headers
    assert headers["set-cookie"].split("; ")[1:] == ["path=/", "HttpOnly", "SameSite=Lax", *extra]


@pytest.mark.parametrize("value", [digest("vault"), "127.0.2.1", "virtual-ip", ""])
def test_an_unknown_cookie_is_replaced_with_one_of_the_routes_own_tasks(proxy: LoopbackProxy, value: str):
    address, cookie = visit(proxy, "shop.test", f"pyswarm-{digest('shop.test')[:8]}={value}")
    assert (address, cookie) in {(SHOP[id], cookie_of("shop.test", id)) for id in "ab"}


@pytest.mark.long
async def test_a_connection_to_a_task_is_reused_but_not_for_ever(proxy: LoopbackProxy):
    with proxy.handshake("vault.test") as stream:

        def source_port() -> bytes:
            stream.sendall(b"HEAD / HTTP/1.1\r\nHost: vault.test\r\n\r\n")
            return stream.recv(4096).partition(b"x-from:")[2].split()[0]

        await eventually(lambda: source_port() == source_port())
        first = source_port()
        await eventually(lambda: source_port() != first)


def test_a_client_of_an_unreachable_task_moves_once(proxy: LoopbackProxy):
    address, cookie = visit(proxy, "partly.test", cookie_of("partly.test", "gone1"))
    assert address in SHOP.values()
    assert visit(proxy, "partly.test", cookie) == (address, "")


@pytest.mark.long
def test_the_virtual_ip_answers_when_all_listed_tasks_are_gone(proxy: LoopbackProxy):
    assert visit(proxy, "replaced.test", cookie_of("replaced.test", "gone1"))[0] == VIRTUAL_IP
