"""Benchmark listing all containers of a full node, through the API and through the CLI."""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from lib.runtime.runtime_host import RuntimeHost

from pyswarm.proto.v1 import runtime_pb2 as pb

_CALLS = 200
_COMMANDS = 5


async def listings(host: RuntimeHost, count: int, folder: Path) -> dict[str, list[float]]:
    """Return milliseconds by what was asked. `count` containers run; `folder`: a place for compiled modules."""
    times: dict[str, list[float]] = {}

    async def ask(what: str, call: Callable[[], Awaitable[Any]]) -> Any:
        began = time.perf_counter()
        answer = await call()
        times.setdefault(what, []).append((time.perf_counter() - began) * 1000)
        return answer

    # The first answer has everything to read; later ones what has changed.
    await ask("first stats", lambda: host.stub.GetStats(pb.GetStatsRequest()))
    for _ in range(_CALLS):
        listed = await ask("list", lambda: host.stub.ListContainers(pb.ListContainersRequest()))
        counted = await ask("stats", lambda: host.stub.GetStats(pb.GetStatsRequest()))
        assert len(listed.containers) == len(counted.stats) == count
        assert all(one.memory_bytes and one.pids == 1 for one in counted.stats)
    await _command(host, folder, "container", "ls")  # compiles what it imports
    for _ in range(_COMMANDS):
        lines = await ask("ls command", lambda: _command(host, folder, "container", "ls"))
        assert len(lines) == count + 1
    return times


async def _command(host: RuntimeHost, folder: Path, *words: str) -> list[str]:
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    environment |= {"PYSWARM_ROOT": str(host.root), "PYTHONPYCACHEPREFIX": str(folder / "compiled")}
    program = Path(sys.executable).with_name("pyswarm")
    ran = await asyncio.to_thread(
        subprocess.run, [str(program), *words], env=environment, capture_output=True, text=True, check=True
    )
    return ran.stdout.splitlines()
