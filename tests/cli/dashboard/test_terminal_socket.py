"""The terminal's WebSocket refuses bad requests and leaves no shell behind.

e2e/operations/test_terminal.py has real shells.
"""

import asyncio
import json
import random
import shlex
import subprocess
from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import WSMsgType
from aiohttp.test_utils import TestClient, TestServer

from pyswarm.cli.dashboard.records import Viewer
from pyswarm.cli.dashboard.security import LOCKED, secure_application
from pyswarm.cli.dashboard.terminal import routes, shell
from pyswarm.proto.errors import InvalidArgument, Reason
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1.relay_pb2 import RelayedTask
from pyswarm.proto.v1.runtime_pb2 import ExecConfig, ExecEnd, ExecInput, ExecOutput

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


@pytest.mark.long
def test_any_text_is_a_usable_message_or_is_refused():
    generator, outcomes = random.Random(1), set()
    valid = [json.loads(OPEN), {"type": "resize", "rows": 1, "columns": 65535}, {"type": "ack", "size": 0}]
    values = [
        -1,
        0,
        7,
        65536,
        2**64,
        1.5,
        float("nan"),
        True,
        None,
        [],
        {},
        "",
        "ack",
        "a\n",
        "-a",
        "\ud800",
        "a" * 257,
    ]
    pieces = [*'{}[]",:\\-.e09 \0é', "\\u", "9" * 5000, "[" * 5000]
    for _ in range(5000):
        fields = dict(generator.choice(valid))
        fields[generator.choice([*fields, "other"])] = generator.choice(values)
        characters = list(json.dumps(fields))
        for _ in range(generator.randrange(3)):
            start = generator.randrange(len(characters))
            characters[start : start + generator.randrange(3)] = [generator.choice(pieces)]
        try:
            message = shell.decode_message("".join(characters))
        except InvalidArgument:
            outcomes.add(InvalidArgument)
            continue
        outcomes.add(type(message))
        if isinstance(message, shell.Ack):
            assert message.size >= 0
        else:
            assert all(type(cells) is int and 1 <= cells <= 65535 for cells in (message.rows, message.columns))
        if isinstance(message, shell.Open):
            assert shlex.quote(message.task) == message.task
            assert message.task[0] != "-"
    assert outcomes == {shell.Open, shell.Resize, shell.Ack, InvalidArgument}


@pytest.mark.parametrize(
    ("locale", "expected"),
    [({}, "2 C.UTF-8"), ({"LANG": "C"}, "6 C"), ({"LC_ALL": "C"}, "6"), ({"LC_CTYPE": "C"}, "6")],
)
def test_the_shell_reads_utf8_unless_the_container_sets_a_locale(locale: dict[str, str], expected: str):
    typed, environment = "text=中文; echo ${#text} $LANG".encode(), {"PATH": "/usr/bin:/bin", **locale}
    assert subprocess.check_output(shell.SHELL, input=typed, env=environment).decode().strip() == expected


class ClosedSocket:
    async def send_json(self, _: object) -> None:
        raise ConnectionResetError

    async def __aiter__(self) -> AsyncIterator[None]:
        for message in ():
            yield message


@pytest.mark.parametrize("is_manager_older", [False, True])
async def test_a_shell_is_hung_up_if_its_tab_was_closed_while_it_started(is_manager_older: bool):
    inputs: asyncio.Queue[ExecInput] = asyncio.Queue()
    signals, hangs_up = [], []

    async def outputs() -> AsyncIterator[ExecOutput]:
        signals.append((await inputs.get()).signal)
        yield ExecOutput(end=ExecEnd(exit_code=129))

    def execute(_: str, config: ExecConfig) -> Any:
        if is_manager_older and config.hangs_up:
            raise InvalidArgument("unknown field", reason=Reason.UNKNOWN_FIELD)
        hangs_up.append(config.hangs_up)
        return nullcontext(SimpleNamespace(task=RelayedTask(), send=inputs.put, process_outputs=outputs))

    relay: Any = SimpleNamespace(execute=execute)
    socket: Any = ClosedSocket()
    with pytest.raises(ConnectionResetError):
        await shell.run_shell(socket, relay, shell.Open("abc", 24, 80), cluster="prod")
    assert (signals, hangs_up) == (["SIGHUP"], [not is_manager_older])
