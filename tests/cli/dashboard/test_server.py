"""The dashboard's server as a browser talks to it, against a manager's real API."""

import asyncio
import json
import random
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest
from lib.managers.still_cluster import StillCluster, running, still_cluster
from lib.specs.builders import a_node
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.cli.dashboard import logs, mirror, security, tab
from pyswarm.cli.dashboard.backend import Backend, Options, open_backend
from pyswarm.cli.dashboard.messages import parse_message
from pyswarm.cli.dashboard.operations import OPERATIONS
from pyswarm.cli.dashboard.records import SecretsQuery, Viewer
from pyswarm.cli.dashboard.server import listening
from pyswarm.cli.settings import Settings
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Availability
from pyswarm.proto.model.users import UserRole

pytestmark = pytest.mark.long

FRAME_SECONDS = 0.02


class Browser:
    def __init__(self, backend: Backend, port: int, http: aiohttp.ClientSession) -> None:
        self.backend, self.port, self.http = backend, port, http
        self.origin = f"http://127.0.0.1:{port}"

    async def post_key(self, key: str, **headers: str) -> tuple[int, str]:
        async with self.http.post(f"{self.origin}/session", data=key, headers=headers) as response:
            return response.status, await response.text()

    async def socket(self, token: str | None = None) -> aiohttp.ClientWebSocketResponse:
        if token is None:
            _, token = await self.post_key(self.backend.credentials.new_key(), Origin=self.origin)
        socket = await self.http.ws_connect(f"{self.origin}/socket", origin=self.origin)
        await socket.send_str(token)
        return socket

    async def open(self, url: str) -> aiohttp.ClientWebSocketResponse:
        socket = await self.socket()
        await socket.send_json({"type": "navigate", "url": url})
        return socket


async def receive(socket: aiohttp.ClientWebSocketResponse, holds: Callable[[Any], object]) -> Any:
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while not holds(message := await socket.receive_json()):
            pass
    return message


def showing(text: str) -> Callable[[Any], bool]:
    return lambda message: any(text in html for html in message.get("fragments", {}).values())


async def plan(socket: aiohttp.ClientWebSocketResponse, name: str, target_id: str, **fields: Any) -> Any:
    await socket.send_json({"type": "plan", "id": 1, "name": name, "target_id": target_id, **fields})
    return await receive(socket, lambda message: message["type"] == "prediction")


async def act(socket: aiohttp.ClientWebSocketResponse, plan_id: int = 1) -> Any:
    await socket.send_json({"type": "act", "id": plan_id})
    return await receive(socket, lambda message: message["type"] == "result")


@asynccontextmanager
async def serve(cluster: StillCluster, **options: Any) -> AsyncIterator[Browser]:
    async with (
        open_backend(Settings(cluster.paths), Options(**options)) as backend,
        listening(backend, 0) as port,
        aiohttp.ClientSession() as http,
    ):
        yield Browser(backend, port, http)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[StillCluster]:
    monkeypatch.setattr(tab, "FRAME_SECONDS", FRAME_SECONDS)
    monkeypatch.setattr(logs, "BATCH_SECONDS", FRAME_SECONDS)
    with still_cluster(*running(["shop_web"], replicas=2, nodes=2)) as cluster:
        yield cluster


async def test_only_static_files_are_served_without_the_token_and_only_to_loopback_names(cluster: StillCluster):
    async with serve(cluster) as browser:
        for path, host, status in [
            ("/services/shop_web", "localhost:8000", 200),
            ("/static/dashboard.js", "[::1]:1", 200),
            ("/static/..%2Fserver.py", "127.0.0.1", 404),
            ("/", f"rebound.test:{browser.port}", 403),
            ("/", "127.0.0.1.rebound.test", 403),
            ("/static/dashboard.js", "localhost:1@rebound.test", 403),
        ]:
            async with browser.http.get(browser.origin + path, headers={"Host": host}) as response:
                assert response.status == status, (path, host)
                assert "shop_web" not in await response.text()
                assert response.headers["Content-Security-Policy"] == security.content_security_policy()
                assert not [name for name in response.headers if name.startswith(("Set-Cookie", "Access-Control"))]


async def test_another_origin_gets_neither_a_token_nor_a_socket(cluster: StillCluster):
    async with serve(cluster) as browser:
        key = browser.backend.credentials.new_key()
        for origin in (None, "null", "http://127.0.0.1:1", f"http://localhost:{browser.port}", "http://other.test"):
            assert (await browser.post_key(key, **({"Origin": origin} if origin else {})))[0] == 403
            with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                await browser.http.ws_connect(f"{browser.origin}/socket", origin=origin)
        assert [(await browser.post_key(key, Origin=browser.origin))[0] for _ in range(2)] == [200, 403]


async def test_a_socket_without_the_token_is_closed(cluster: StillCluster, monkeypatch: pytest.MonkeyPatch):
    async with serve(cluster) as browser:
        wrong = ["", browser.backend.credentials.new_key(), '{"type": "navigate", "url": "/"}']
        sockets = [await browser.socket(token) for token in wrong]
        monkeypatch.setattr(security, "TOKEN_SECONDS", 0.01)
        sockets.append(await browser.http.ws_connect(f"{browser.origin}/socket", origin=browser.origin))
        for socket in sockets:
            assert (await socket.receive())[:2] == (aiohttp.WSMsgType.CLOSE, security.LOCKED)


async def test_tabs_share_one_watch_and_get_only_what_changed(cluster: StillCluster):
    async with serve(cluster) as browser:
        sockets = [await browser.open("/nodes") for _ in range(3)]
        for socket in sockets:
            first = await receive(socket, showing("w2"))
        await eventually(lambda: cluster.store.watcher_count == 1)
        cluster.create(a_node("latecomer"))
        for socket in sockets:
            update = await receive(socket, showing("latecomer"))
            assert update["fragments"].keys() < set(update["ids"])
        assert first["url"] == "/nodes"


async def test_a_burst_of_changes_is_sent_in_few_updates(cluster: StillCluster, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(mirror, "_MIN_PAUSE_SECONDS", 0.0)
    monkeypatch.setattr(tab, "FRAME_SECONDS", 0.25)
    monkeypatch.setattr(tab, "SETTLING_SECONDS", 0.0)
    async with serve(cluster) as browser:
        now, updates = asyncio.get_running_loop().time, []
        started, socket = now(), await browser.open("/nodes")
        await receive(socket, showing("w2"))
        for number in range(5):
            cluster.create(a_node(f"burst{number}"))
            await eventually(lambda: f"burst{number}" in browser.backend.mirror.state.nodes)  # noqa: B023
        await receive(socket, lambda message: updates.append(message) or showing("burst4")(message))
        assert len(updates) <= 4 * (now() - started)


async def test_a_new_page_and_its_first_log_lines_wait_for_no_interval(
    cluster: StillCluster, monkeypatch: pytest.MonkeyPatch
):
    for module, name in ((tab, "FRAME_SECONDS"), (tab, "SETTLING_SECONDS"), (logs, "BATCH_SECONDS")):
        monkeypatch.setattr(module, name, 10 * TIMEOUT_SECONDS)
    monkeypatch.setattr(tab, "LOADING_SECONDS", 0.0)
    async with serve(cluster) as browser:
        socket = await browser.open("/services/shop_web")
        await receive(socket, showing("shop_web.2"))

        await socket.send_json({"type": "logs", "target": "service:shop_web"})
        await eventually(lambda: len(cluster.log_readers) == 1)
        cluster.log("shop_web-2", b"one", "stdout")
        await receive(socket, lambda message: message.get("lines"))


async def test_nothing_is_fetched_for_a_page_that_was_closed(cluster: StillCluster):
    async with serve(cluster) as browser:
        socket = await browser.open("/services/shop_web?tab=events")
        await socket.send_json({"type": "logs", "target": "service:shop_web"})
        await eventually(lambda: cluster.store.watcher_count > 1 and len(cluster.log_readers) == 1)
        cluster.log("shop_web-2", b"one\n\x1b[31mtwo", "stderr")
        lines = (await receive(socket, lambda message: message.get("lines")))["lines"]
        assert [line[1:] for line in lines] == [
            ["shop_web.2@w2", "stderr", [["one", ""]]],
            ["shop_web.2@w2", "stderr", [["two", "fg-1"]]],
        ]
        await socket.close()
        await eventually(lambda: cluster.store.watcher_count == 1 and not cluster.log_readers)
        assert not browser.backend.subscriptions.results


async def test_a_lost_quorum_is_shown_until_it_is_back(cluster: StillCluster, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(mirror, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.05)
    async with serve(cluster) as browser:
        socket = await browser.open("/nodes")
        cluster.consensus.lose_quorum()
        assert "no quorum" in (await receive(socket, lambda message: message["outage"]))["outage"]
        cluster.consensus.regain_quorum()
        cluster.create(a_node("meanwhile"))
        assert (await receive(socket, showing("meanwhile")))["outage"] == ""


async def test_a_confirmed_action_is_completed_when_its_tab_is_gone(cluster: StillCluster):
    scale = {"type": "plan", "id": 1, "name": "scale", "target_id": "shop_web", "number": 5}
    is_planned = asyncio.Event()

    class ClosingSocket:
        async def __aiter__(self) -> AsyncIterator[aiohttp.WSMessage]:
            yield aiohttp.WSMessage(aiohttp.WSMsgType.TEXT, json.dumps(scale), None)
            await is_planned.wait()
            yield aiohttp.WSMessage(aiohttp.WSMsgType.TEXT, json.dumps({"type": "act", "id": 1}), None)
            raise ConnectionResetError

        async def send_str(self, _: str) -> None:
            if is_planned.is_set():
                raise ConnectionResetError
            is_planned.set()

    socket: Any = ClosingSocket()
    async with open_backend(Settings(cluster.paths), Options()) as backend:
        await tab.Tab(backend, socket).run()
    assert cluster.service("shop_web").spec.mode.replicated.replicas == 5


async def test_an_action_applies_only_the_plan_that_the_user_saw_and_only_once(cluster: StillCluster):
    async with serve(cluster) as browser:
        first, second = await browser.socket(), await browser.socket()
        await plan(first, "scale", "shop_web", number=1)
        await plan(second, "scale", "shop_web", number=5)
        assert (await act(second))["text"] == "Scaling shop_web to 5."
        version = cluster.store.view.version

        assert "has changed since" in (await act(first))["text"]
        assert "no plan was shown" in (await act(second))["text"]
        await plan(second, "restart", "shop_web")
        assert "no plan was shown" in (await act(second, plan_id=2))["text"]
        assert cluster.store.view.version == version


async def test_a_drain_is_refused_if_it_has_become_harmful_while_its_dialog_was_open(cluster: StillCluster):
    async with serve(cluster) as browser:
        socket = await browser.socket()
        assert not (await plan(socket, "drain", "w1"))["is_risky"]
        cluster.change("node", "w2", spec=NodeSpec(availability=Availability.PAUSE))
        assert "there is a new warning" in (await act(socket))["text"]
        assert cluster.store.view.node("w1").spec.availability is Availability.ACTIVE

        assert "shop_web" in (await plan(socket, "drain", "w1"))["warnings"][0]
        assert (await act(socket))["text"] == "Draining w1."


async def test_read_only_is_enforced_by_the_server(cluster: StillCluster):
    async with serve(cluster, is_read_only=True) as browser:
        socket, version = await browser.socket(), cluster.store.view.version
        for name in OPERATIONS:
            assert "--read-only" in (await plan(socket, name, "shop_web"))["error"]
            assert (await act(socket))["is_error"]
        assert cluster.store.view.version == version


async def test_results_that_were_read_with_other_rights_are_dropped(cluster: StillCluster):
    async with serve(cluster) as browser:
        backend, query = browser.backend, SecretsQuery()
        backend.subscriptions.need("tab", [query])
        await eventually(lambda: query in backend.subscriptions.results)
        before = backend.subscriptions.results[query]

        backend.mirror.viewer = Viewer("olga", UserRole.OPERATOR, ("shop",))
        backend.mirror._on_change()
        assert query not in backend.subscriptions.results
        await eventually(lambda: backend.subscriptions.results.get(query, before) is not before)
        backend.subscriptions.need("tab", [])


async def test_a_malformed_message_closes_only_its_own_socket(cluster: StillCluster):
    async with serve(cluster) as browser:
        socket = await browser.socket()
        await socket.send_json({"type": "plan", "id": 1, "name": "scale", "target_id": "web", "number": -1})
        assert (await socket.receive())[:2] == (aiohttp.WSMsgType.CLOSE, aiohttp.WSCloseCode.UNSUPPORTED_DATA)
        await receive(await browser.open("/nodes"), showing("w1"))


def test_damaged_messages_are_parsed_or_refused():
    rng = random.Random(179)
    valid = json.dumps({"type": "plan", "id": 7, "name": "scale", "target_id": "web", "number": 3})
    results = set()
    for _ in range(2000):
        at = rng.randrange(len(valid))
        damage = rng.choice(['"', "[" * 5000, "9" * 30, "\\ud800", "\ud800", "-", "", "null"])
        results.add(parse_message(valid[:at] + damage + valid[at + rng.randrange(3) :]) is None)
    assert results == {True, False}
