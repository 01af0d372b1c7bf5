"""The terminal's WebSocket refuses a shell before it calls a manager. Real shells: e2e/operations/terminal.py."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import WSMsgType
from aiohttp.test_utils import TestClient, TestServer

from pyswarm.cli.dashboard.records import Viewer
from pyswarm.cli.dashboard.security import LOCKED, secure_application
from pyswarm.cli.dashboard.terminal import routes
from pyswarm.proto.model.users import UserRole

OPEN = '{"type": "open", "task": "abc", "rows": 24, "columns": 80}'


async def answer(viewer: Viewer, text: str, *, token: str = "right") -> Any:
    """The backend has no client, so a request that is admitted fails."""
    credentials = SimpleNamespace(is_token=lambda sent: sent == "right")
    backend: Any = SimpleNamespace(viewer=viewer, credentials=credentials, command="pyswarm --context prod")
    app = secure_application()
    routes.add_routes(app, backend)
    async with (
        TestClient(TestServer(app)) as client,
        client.ws_connect("/terminal/socket", origin=f"http://127.0.0.1:{client.port}") as socket,
    ):
        await socket.send_str(token)
        await socket.send_str(text)
        message = await socket.receive()
        return message.json() if message.type is WSMsgType.TEXT else socket.close_code


async def test_a_shell_needs_the_token_an_operator_and_a_writable_dashboard():
    assert await answer(Viewer(), OPEN, token="wrong") == LOCKED
    assert "--read-only" in (await answer(Viewer(is_read_only=True), OPEN))["message"]
    assert "needs an operator" in (await answer(Viewer("vera", UserRole.VIEWER), OPEN))["message"]


async def test_without_xterm_the_page_gets_the_equivalent_command(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    monkeypatch.setattr(routes, "XTERM", tmp_path)
    assert (await answer(Viewer(), OPEN))["command"] == "pyswarm --context prod service exec -it abc sh"


@pytest.mark.parametrize(
    "text", ["", "[" * 5000, '{"type": "ack", "size": 1}', OPEN.replace("24", "0"), OPEN.replace("abc", "--all; x")]
)
async def test_an_invalid_request_is_explained(text: str):
    assert "invalid terminal request" in (await answer(Viewer(), text))["message"]
