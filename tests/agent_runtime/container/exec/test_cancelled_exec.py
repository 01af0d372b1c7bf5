"""An exec whose caller disconnects while it is being prepared."""

import asyncio
import os
import threading
from contextlib import ExitStack
from typing import Any

import pytest

from pyswarm.agent_runtime.container.exec.launcher import ExecLauncher
from pyswarm.agent_runtime.container.exec.streams import ExecStreams
from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.proto.v1 import runtime_pb2 as pb


def is_open(descriptor: int) -> bool:
    try:
        os.fstat(descriptor)
    except OSError:
        return False
    return True


async def test_nothing_is_closed_before_its_preparation_ends_nor_left_open_after(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    record = ContainerRecord("box", pb.ContainerConfig(), Created(created_at=0.0, image_id="", layers=(), image={}))
    unused: Any = None
    execs = ExecLauncher(unused, unused, lambda _: (record, os.open(os.devnull, os.O_RDONLY)), SYSTEM_ENTROPY)
    begun, may_go_on = threading.Event(), threading.Event()
    were_open: list[bool] = []
    opened_late: list[int] = []

    def prepare(_record: ContainerRecord, pidfd: int, _config: Any, streams: ExecStreams, opened: ExitStack) -> None:
        used = (pidfd, *streams.child_ends)
        begun.set()
        may_go_on.wait()
        were_open.extend(map(is_open, used))
        opened_late.append(os.open(os.devnull, os.O_RDONLY))
        opened.callback(os.close, opened_late[0])

    monkeypatch.setattr(execs, "_prepare", prepare)
    streams = ExecStreams(tty=False, stdin=False)
    starting = asyncio.create_task(execs.start(pb.ExecConfig(container="box", args=["true"]), streams))
    await asyncio.to_thread(begun.wait)

    starting.cancel()
    for _ in range(5):  # turns of the loop in which it must not end
        await asyncio.sleep(0)
    may_go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await starting
    streams.close()

    assert were_open == [True] * 4
    assert not is_open(opened_late[0])
