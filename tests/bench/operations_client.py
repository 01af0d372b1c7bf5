"""The measurements of operations.py that run on a lab host: `operations_client.py NAME ARG...` prints one JSON object.

Relayed streams go through the manager of that host.
"""

import asyncio
import hashlib
import json
import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))


# isort: split
from lib.managers.relay_client import opened, run, shell

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.relay import CHUNK_BYTES
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import control_pb2, control_pb2_grpc, runtime_pb2, runtime_pb2_grpc

PATHS = NodePaths(Path(os.environ["PYSWARM_ROOT"]))
TYPING_SECONDS = 0.005
"""The pause between echoes and between writes, which keeps them below the token bucket's rate."""

Figures = dict[str, float]


async def median_ms(step: Callable[[], Awaitable[object]], count: int) -> float:
    return 1000 * statistics.median(await timed(step, count))


async def timed(step: Callable[[], Awaitable[object]], count: int) -> list[float]:
    seconds = []
    for _ in range(count):
        await asyncio.sleep(TYPING_SECONDS)
        began = time.perf_counter()
        await step()
        seconds.append(time.perf_counter() - began)
    return seconds


def manager_usage() -> tuple[float, float]:
    """Return the resident MiB and the CPU seconds of this host's manager."""
    pid = json.loads((PATHS.run / "pyswarm-manager.pid").read_text())["pid"]
    resident_kib = Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0]
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return int(resident_kib) / 1024, sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


async def command(count: str, *words: str) -> Figures:
    return {"ms": await median_ms(lambda: asyncio.to_thread(subprocess.run, words, check=True), int(count))}


async def relayed_latency(task_id: str, count: str) -> Figures:
    async with open_unix_channel(PATHS.manager_socket) as channel:
        exec_ms = await median_ms(lambda: run(channel, task_id, "true"), int(count))
        async with opened(channel, task_id, exec=shell("exec cat", stdin=True)) as call:

            async def echo() -> None:
                await call.send(data=b"x")
                await call.read_until(b"x")

            echo_ms = await median_ms(echo, 4 * int(count))
            await call.send(close=True)
            await call.outcome()
    return {"exec_ms": exec_ms, "echo_ms": echo_ms}


async def direct_latency(task_id: str, count: str) -> Figures:
    """The same on the task's node, with one gRPC stream to the runtime."""
    keys: asyncio.Queue[runtime_pb2.ExecInput] = asyncio.Queue(1)

    async def typed() -> AsyncIterator[runtime_pb2.ExecInput]:
        yield runtime_pb2.ExecInput(start=shell("exec cat", container=task_id, stdin=True))
        while True:
            yield await keys.get()

    async def execute() -> None:
        start = runtime_pb2.ExecInput(start=shell("true", container=task_id))
        assert [output async for output in stub.ExecContainer(iter([start]))][-1].HasField("end")

    async def echo() -> None:
        await keys.put(runtime_pb2.ExecInput(data=b"x"))
        assert (await anext(outputs)).stdout == b"x"

    async with open_unix_channel(PATHS.runtime_socket) as channel:
        stub = runtime_pb2_grpc.RuntimeStub(channel)
        exec_ms = await median_ms(execute, int(count))
        outputs = aiter(stub.ExecContainer(typed()))
        await anext(outputs)
        echo_ms = await median_ms(echo, 4 * int(count))
        await keys.put(runtime_pb2.ExecInput(close=True))
        await anext(outputs)
    return {"exec_ms": exec_ms, "echo_ms": echo_ms}


async def short_execs(task_id: str, count: str) -> Figures:
    """Each writes up to 200 kB and exits at once, which is when output tends to be cut off."""
    numbers, wrong = iter(range(int(count))), []

    async def work() -> None:
        for number in numbers:
            size, code = random.Random(number).randrange(200_000), number % 100
            outcome = await run(channel, task_id, f"head -c {size} /dev/zero; echo -n {number} >&2; exit {code}")
            if outcome != (bytes(size), str(number).encode(), code):
                wrong.append(number)

    async with open_unix_channel(PATHS.manager_socket) as channel:
        await asyncio.gather(*(work() for _ in range(8)))
    return {"wrong": len(wrong)}


async def pipe(task_id: str, megabytes: str) -> Figures:
    """Send the data through `cat` and back, so that the manager relays it twice."""
    block, sent, received = random.Random(0).randbytes(CHUNK_BYTES - 8), hashlib.sha256(), hashlib.sha256()
    chunks = -(-int(megabytes) * 1_000_000 // CHUNK_BYTES)

    async def send() -> None:
        for number in range(chunks):
            data = number.to_bytes(8) + block
            sent.update(data)
            await call.send(data=data)
        await call.send(close=True)

    async with (
        open_unix_channel(PATHS.manager_socket) as channel,
        opened(channel, task_id, exec=shell("exec cat", stdin=True)) as call,
        asyncio.TaskGroup() as group,
    ):
        began, cpu_before, size = time.perf_counter(), manager_usage()[1], 0
        group.create_task(send())
        async for message in call.outputs:
            received.update(message.output.stdout)
            size += len(message.output.stdout)
        seconds, cpu_seconds = time.perf_counter() - began, manager_usage()[1] - cpu_before
    relayed_mb = 2 * size / 1e6
    return {
        "lost_bytes": chunks * CHUNK_BYTES - size,
        "checksum_matches": sent.digest() == received.digest(),
        "mb_per_s": relayed_mb / seconds,
        "cpu_ms_per_mb": 1000 * cpu_seconds / relayed_mb,
    }


async def writes(count: str) -> Figures:
    async def write() -> None:
        spec = {"name": f"bench-{time.time_ns()}", "data": b"x"}
        await control_pb2_grpc.ControlStub(channel).CreateConfig(control_pb2.CreateConfigRequest(spec=spec))

    async with open_unix_channel(PATHS.manager_socket) as channel:
        await timed(write, 10)
        seconds = sorted(await timed(write, int(count)))
    return {"p99_ms": 1000 * seconds[len(seconds) * 99 // 100]}


async def write_latency(task_id: str, count: str, streams: str) -> Figures:
    """Time writes on this manager while it relays `streams` downloads as fast as it will."""
    size = 0

    async def download(ready: asyncio.Event) -> None:
        nonlocal size
        async with opened(channel, task_id, exec=shell("exec cat /dev/zero", timeout_seconds=120)) as call:
            ready.set()
            while not is_done.is_set():
                message = await anext(call.outputs)
                size += len(message.output.stdout)
            await call.send(signal="KILL")
            await call.outcome()

    is_done, events = asyncio.Event(), [asyncio.Event() for _ in range(int(streams))]
    async with open_unix_channel(PATHS.manager_socket) as channel, asyncio.TaskGroup() as group:
        for ready in events:
            group.create_task(download(ready))
            await ready.wait()
        began, cpu_before, size = time.perf_counter(), manager_usage()[1], 0
        # In another process, so that reading the downloads does not delay the writer.
        written = await asyncio.to_thread(subprocess.check_output, [sys.executable, __file__, "writes", count])
        elapsed = time.perf_counter() - began
        figures = {"mb_per_s": size / 1e6 / elapsed, "core_share": (manager_usage()[1] - cpu_before) / elapsed}
        is_done.set()
    return {**json.loads(written), **figures}


async def stalled(task_id: str, streams: str) -> Figures:
    """Open downloads that nobody reads, and see how far the manager grows."""
    async with open_unix_channel(PATHS.manager_socket) as channel, AsyncExitStack() as stack:
        await run(channel, task_id, "true")
        before = manager_usage()[0]
        for _ in range(int(streams)):
            await stack.enter_async_context(opened(channel, task_id, exec=shell("head -c 30000000 /dev/zero")))
        await asyncio.sleep(3)
        return {"mib_each": (manager_usage()[0] - before) / int(streams)}


MEASUREMENTS = (command, relayed_latency, direct_latency, short_execs, pipe, writes, write_latency, stalled)

if __name__ == "__main__":
    measure = {each.__name__: each for each in MEASUREMENTS}[sys.argv[1]]
    print(json.dumps(asyncio.run(measure(*sys.argv[2:]))))
