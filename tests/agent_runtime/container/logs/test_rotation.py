"""`max-size` and `max-file` keep the lines that Docker keeps."""

import asyncio
import json
import os
from pathlib import Path

import pytest

from pyswarm.agent_runtime.container.logs.drivers import target_for
from pyswarm.agent_runtime.container.logs.file import ContainerLog
from pyswarm.agent_runtime.container.logs.reader import read_log
from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = pytest.mark.long

LINES = [str(number).encode() for number in range(1, 8001)]


def kept_by_docker(*, size: int, files: int) -> list[bytes]:
    """Model json-file: a line goes into a new file if the current one has reached the limit."""
    written: list[list[bytes]] = [[]]
    used = 0
    for line in LINES:
        if used >= size:
            written, used = [*written, []], 0
        entry = {"log": f"{line.decode()}\n", "stream": "stdout", "time": "2024-01-02T03:04:05.123456789Z"}
        used += len(json.dumps(entry, separators=(",", ":"))) + 1
        written[-1].append(line)
    return [line for file in written[-files:] for line in file]


def open_log(directory: Path, files: int) -> ContainerLog:
    driver = types.LogDriver(options={"max-size": "20k", "max-file": str(files)})
    record = ContainerRecord("c", pb.ContainerConfig(log_driver=driver), Created(1.0, "sha256:0", (), {}))
    log = target_for(record, directory, asyncio.TaskGroup())
    assert isinstance(log, ContainerLog)
    return log


def write_through_pipe(log: ContainerLog, data: bytes) -> None:
    read_end, write_end = os.pipe2(os.O_NONBLOCK)
    try:
        left = os.write(write_end, data)
        while left:
            left -= log.take(read_end, "stdout", 1.0)
        with pytest.raises(BlockingIOError):
            log.take(read_end, "stdout", 1.0)
    finally:
        os.close(read_end)
        os.close(write_end)


@pytest.mark.parametrize("files", [1, 2])
@pytest.mark.parametrize("chunk_bytes", [333, 50_000])
@pytest.mark.parametrize("source", ["pipe", "terminal"])
async def test_the_same_lines_are_kept_as_in_docker(tmp_path: Path, source: str, chunk_bytes: int, files: int) -> None:
    output, log = b"\n".join(LINES) + b"\n", open_log(tmp_path, files)
    for start in range(0, len(output), chunk_bytes):
        chunk = output[start : start + chunk_bytes]
        if source == "pipe":
            write_through_pipe(log, chunk)
        else:
            log.append(chunk, "stdout", 1.0)
    log.close()
    assert await lines_of(log) == kept_by_docker(size=20_000, files=files)


async def test_a_new_daemon_continues_the_count(tmp_path: Path) -> None:
    for part in (LINES[:7900], LINES[7900:]):
        log = open_log(tmp_path, 2)
        write_through_pipe(log, b"\n".join(part) + b"\n")
        log.close()
    assert await lines_of(log) == kept_by_docker(size=20_000, files=2)


async def lines_of(log: ContainerLog) -> list[bytes]:
    return [line.data async for batch in read_log(log) for lines in batch for line in lines.split_lines()]
