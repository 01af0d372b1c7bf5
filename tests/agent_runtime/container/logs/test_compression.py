"""Compressed log files can be read as before, by the runtime and by gzip tools."""

import asyncio
import gzip
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from pyswarm.agent_runtime.container.logs.compression import BLOCK_BYTES, LogCompressor, open_stream_file, pack_block
from pyswarm.agent_runtime.container.logs.drivers import target_for
from pyswarm.agent_runtime.container.logs.file import ContainerLog
from pyswarm.agent_runtime.container.logs.reader import read_log
from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


def packed(path: Path, data: bytes) -> None:
    blocks = [data[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES)]
    Path(f"{path}.gz").write_bytes(b"".join(map(pack_block, blocks)))


@pytest.mark.parametrize("size", [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 7])
def test_any_range_reads_the_same_as_the_uncompressed_file(tmp_path: Path, size: int) -> None:
    data = random.Random(size).randbytes(size)
    packed(tmp_path / "000001.stdout", data)
    assert gzip.decompress((tmp_path / "000001.stdout.gz").read_bytes()) == data if size else True
    source = open_stream_file(tmp_path / "000001.stdout")
    try:
        for offset in (0, 5, BLOCK_BYTES - 3, 2 * BLOCK_BYTES, 3 * BLOCK_BYTES):
            for length in (1, 10, BLOCK_BYTES + 20, size):
                assert source.read(length, offset) == data[offset : offset + length]
    finally:
        source.close()


@pytest.mark.parametrize(
    "damage", [lambda data: b"x" * 30 + data[30:], lambda data: data[:-9] + b"x" * 9, lambda data: data[:9]]
)
def test_a_corrupt_compressed_file_is_not_returned_as_text(tmp_path: Path, damage: Callable[[bytes], bytes]) -> None:
    (tmp_path / "a.gz").write_bytes(damage(pack_block(b"hello\n" * 99)))
    source = open_stream_file(tmp_path / "a")
    with pytest.raises(OSError, match="damaged"):
        source.read(5, 0)
    source.close()


async def test_a_file_that_is_rotated_away_meanwhile_leaves_nothing(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"hello\n")
    answers = iter([[tmp_path / "a"], [], []])
    async with asyncio.TaskGroup() as tasks:
        LogCompressor(lambda: next(answers), tasks).wake()
    assert [path.name for path in tmp_path.iterdir()] == ["a"]


def lines_from(first: int) -> list[bytes]:
    return [b"line %d %s" % (number, b"x" * 900) for number in range(first, 2000)]


async def read_lines(log: ContainerLog, **wanted: int) -> list[bytes]:
    lists = [lines async for lines in read_log(log, **wanted)]
    return [line.data for lines in lists for several in lines for line in several.split_lines()]


@pytest.mark.long
async def test_a_compressed_log_reads_as_before_and_takes_less_space(tmp_path: Path) -> None:
    async with asyncio.TaskGroup() as compression_tasks:
        log = ContainerLog(tmp_path, max_file_bytes=600_000, max_files=9, compression_tasks=compression_tasks)
        for number, line in enumerate(lines_from(0)):
            log.append(line + b"\n", "stdout", float(number + 1))
    names = sorted(path.name for path in tmp_path.iterdir() if not path.name.endswith(".index"))
    assert names == ["000001.stdout.gz", "000002.stdout.gz", "000003.stdout.gz", "000004.stdout"]
    assert (tmp_path / names[0]).stat().st_size < 60_000
    assert await read_lines(log) == lines_from(0)
    assert await read_lines(log, tail=1500) == lines_from(500)
    assert await read_lines(log, since=1001) == lines_from(1000)


@pytest.mark.parametrize(
    ("driver", "options", "kind"), [("json-file", {}, ""), ("json-file", {"compress": "true"}, ".gz")]
)
async def test_the_log_drivers_option_controls_compression(
    tmp_path: Path, driver: str, options: dict[str, str], kind: str
) -> None:
    wanted = types.LogDriver(name=driver, options={"max-size": "1k", **options})
    record = ContainerRecord("c1", pb.ContainerConfig(image="web", log_driver=wanted), Created(1.0, "sha256:0", (), {}))
    async with asyncio.TaskGroup() as tasks:
        target_for(record, tmp_path, tasks).append(b"x" * 1100, "stdout", 1.0)
    assert (tmp_path / f"000001.stdout{kind}").exists()


async def test_files_left_by_a_killed_daemon_are_compressed_at_the_next_rotation(tmp_path: Path) -> None:
    ContainerLog(tmp_path, max_file_bytes=100, max_files=9).append(b"x" * 250, "stderr", 1.0)
    (tmp_path / "000001.stderr.gz.new").write_bytes(b"half")
    async with asyncio.TaskGroup() as compression_tasks:
        after = ContainerLog(tmp_path, max_file_bytes=100, max_files=9, compression_tasks=compression_tasks)
        after.append(b"y" * 100, "stderr", 2.0)
    assert await read_lines(after) == [b"x" * 250 + b"y" * 100]
    assert len(list(tmp_path.glob("*.gz"))) == len(list(tmp_path.glob("*.index"))) - 1
    assert not list(tmp_path.glob("*.new"))


async def test_rotated_files_are_deleted_completely(tmp_path: Path) -> None:
    async with asyncio.TaskGroup() as compression_tasks:
        log = ContainerLog(tmp_path, max_file_bytes=1000, max_files=2, compression_tasks=compression_tasks)
        for _ in range(20):
            log.append(b"x" * 1000, "stdout", 1.0)
            await asyncio.sleep(0)
    assert len(list(tmp_path.iterdir())) == 4
