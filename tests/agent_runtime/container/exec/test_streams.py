"""Input that a process has not taken yet when its streams are closed."""

import asyncio
import os
from pathlib import Path

from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.container.exec.streams import ExecStreams


async def test_pending_input_reaches_only_its_reader_when_its_descriptor_is_reused(tmp_path: Path) -> None:
    streams = ExecStreams(tty=False, stdin=True)
    number, reader = streams.stdin, os.dup(streams.child_ends[0])
    sent = os.urandom(300_000)
    writing = asyncio.create_task(streams.write(sent))
    await asyncio.sleep(0)  # the pipe is full
    streams.close()
    others = []
    while number not in others:
        others.append(os.open(tmp_path / "others", os.O_RDWR | os.O_CREAT))

    taken = await asyncio.to_thread(_read_all, reader)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await writing

    assert taken == sent
    assert (tmp_path / "others").read_bytes() == b""
    for descriptor in (reader, *others):
        os.close(descriptor)


def _read_all(reader: int) -> bytes:
    taken = bytearray()
    while data := os.read(reader, 65536):
        taken += data
    return bytes(taken)
