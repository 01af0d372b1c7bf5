"""A real HAProxy checks passwords, caches the right ones, and limits the time that it spends on the others."""

import asyncio
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.routes.haproxy import LoopbackProxy
from lib.routes.password_hashes import BCRYPT, OTHER_BCRYPT, SHA256, SHA512, SLOW_BCRYPT
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.manager.features.routes.haproxy.passwords import FAILURES_MAX
from pyswarm.manager.features.routes.htpasswd import parse_htpasswd
from pyswarm.proto.model.routes import Route, RouteOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

ODD_NAME = "zoë \"${HOME}' #%[src]\\"
SECRETS = {
    "shop": f"ann:{BCRYPT}\nbob:{SHA256}\n{ODD_NAME}:{SHA512}",
    "blog": f"ann:{OTHER_BCRYPT}",
    "slow": f"ann:{SLOW_BCRYPT}",
}


def write(proxy: LoopbackProxy, *hosts: str, **secrets: str) -> None:
    options = {name: RouteOptions(basic_auth=name) for name in (*SECRETS, "missing")}
    options |= {"both": RouteOptions(basic_auth="shop", allow=("192.0.2.0/24",))} | dict.fromkeys(hosts, RouteOptions())
    backends = [Backend(Route(name, "", 8000, "http", options=each), "127.0.0.1") for name, each in options.items()]
    files = {name: parse_htpasswd(text.encode()) for name, text in (SECRETS | secrets).items()}
    proxy.write(backends, {}, password_files=files)


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[LoopbackProxy]:
    proxy = LoopbackProxy(tmp_path)
    write(proxy, "open")
    with proxy.running():
        asyncio.run(eventually(proxy.is_ready))
        yield proxy


def basic(credentials: str) -> str:
    return f"Basic {b64encode(credentials.encode()).decode()}"


def status(proxy: LoopbackProxy, host: str, *credentials: str, client: int = 1) -> int:
    headers = "".join(f"Authorization: {basic(each)}\r\n" for each in credentials)
    with proxy.connect(80, source=f"127.0.{client >> 8}.{client & 255}") as stream:
        stream.sendall(f"GET / HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n".encode())
        return int(stream.recv(100).split()[1])


def test_only_the_secrets_users_pass_and_the_service_gets_their_name_instead_of_the_password(proxy: LoopbackProxy):
    assert proxy.get("shop")[0].headers["www-authenticate"].startswith("Basic realm=")
    for user in ("ann", "bob", ODD_NAME):
        assert [status(proxy, "shop", f"{user}:{each}") for each in ("secret", "secret", "other")] == [200, 200, 401]
    assert status(proxy, "shop", "eve:secret") == status(proxy, "shop", "ann:secret", "eve:x") == 401
    assert [status(proxy, host, "ann:secret") for host in ("blog", "both", "missing", "open")] == [401, 403, 503, 200]
    _, headers = proxy.get("shop", headers={"Authorization": basic("ann:secret"), "X-Forwarded-User": "root"})
    assert "x-forwarded-user: ann" in headers
    assert "root" not in headers
    assert "authorization" not in headers


def test_a_client_that_fails_too_often_is_refused_but_stays_logged_in_across_a_reload(proxy: LoopbackProxy):
    asyncio.run(eventually(proxy.can_pass_on_tables))
    assert status(proxy, "shop", "ann:secret") == 200
    statuses = [status(proxy, "shop", f"ann:{number}") for number in range(FAILURES_MAX + 1)]
    assert statuses == [401] * FAILURES_MAX + [429]
    assert status(proxy, "shop", "bob:secret", client=2) == 200
    assert status(proxy, "blog", "ann:other", client=2) == 200

    write(proxy, "new", blog=f"ann:{BCRYPT}")
    asyncio.run(eventually(lambda: proxy.outcome("new") != 404))
    assert status(proxy, "blog", "ann:other", client=2) == 401
    assert 429 in {status(proxy, "shop", f"ann:{number}") for number in range(FAILURES_MAX + 1)}
    asyncio.run(eventually(lambda: status(proxy, "shop", "ann:secret") == 200, 3))


@pytest.mark.thorough
def test_many_clients_get_few_hashes_and_lock_out_neither_users_nor_other_secrets(proxy: LoopbackProxy):
    assert status(proxy, "slow", "ann:secret") == 200
    start = time.monotonic()
    statuses = Counter(status(proxy, "slow", f"ann:{number}", client=number) for number in range(2, 80))
    assert statuses.keys() == {401, 429}
    assert statuses[401] <= 4 + 2 * (time.monotonic() - start)
    assert status(proxy, "slow", "ann:secret") == status(proxy, "shop", "ann:secret") == 200


def test_a_configuration_does_not_load_with_the_maps_of_another_generation(tmp_path: Path):
    proxy, configuration = LoopbackProxy(tmp_path), tmp_path / "etc/haproxy.cfg"
    write(proxy)
    assert not proxy.check()
    opened = configuration.read_text()
    write(proxy, "new")
    configuration.write_text(opened)
    assert ".stamp" in proxy.check()
