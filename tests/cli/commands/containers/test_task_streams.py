"""What an exec in a task tells its node about the end of its terminal."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from pyswarm.cli.commands.containers import stdio_stream, task_streams
from pyswarm.common.values.detach_keys import DetachKeys
from pyswarm.proto.v1.relay_pb2 import RelayedTask
from pyswarm.proto.v1.runtime_pb2 import ExecConfig, ExecEnd, ExecInput, ExecOutput


@pytest.mark.parametrize("answer", [ExecOutput(detached=True), ExecOutput(end=ExecEnd(exit_code=129))])
def test_a_terminal_hangs_up_when_it_is_lost_and_announces_the_detach_keys(
    monkeypatch: pytest.MonkeyPatch, answer: ExecOutput
) -> None:
    inputs: asyncio.Queue[ExecInput] = asyncio.Queue()
    hangs_up, kinds = [], []

    async def typed() -> AsyncIterator[bytes]:
        yield b"\x10"

    async def outputs() -> AsyncIterator[ExecOutput]:
        kinds.append((await inputs.get()).WhichOneof("kind"))
        yield answer
        await asyncio.Event().wait()

    def execute(_: str, config: ExecConfig) -> Any:
        hangs_up.append(config.hangs_up)
        return nullcontext(SimpleNamespace(task=RelayedTask(), send=inputs.put, process_outputs=outputs))

    monkeypatch.setattr(task_streams, "connect_relay", lambda *_, **__: nullcontext(SimpleNamespace(execute=execute)))
    monkeypatch.setattr(task_streams, "require_raw_mode", lambda: None)
    monkeypatch.setattr(task_streams, "raw_terminal", nullcontext)
    monkeypatch.setattr(stdio_stream, "standard_input", typed)
    monkeypatch.setattr(stdio_stream, "_send_sizes", lambda _: asyncio.sleep(0))

    settings: Any = SimpleNamespace(announce_context=lambda: None)
    status = task_streams.execute_in_task(settings, "web", ExecConfig(tty=True, stdin=True), DetachKeys(b"\x10"))
    assert (status, hangs_up, kinds) == (0, [True], ["hang_up"])
