"""The figures of the node's daemons, read from real processes."""

import asyncio
import json
import sys
from pathlib import Path

import pytest

from pyswarm.worker.agent.usage.sampler import UsageSampler, sample_daemons

LEAKY = """
import os, resource, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))
files, memory = [os.dup(0) for _ in range(100)], b"x" * (50 << 20)
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.long
async def test_the_processes_that_pyswarmd_names_are_measured_unless_they_have_exited(tmp_path: Path):
    pipe = asyncio.subprocess.PIPE
    leaky = await asyncio.create_subprocess_exec(sys.executable, "-Ic", LEAKY, stdin=pipe, stdout=pipe)
    await leaky.stdout.readline()
    daemons = [{"name": "exited", "pid": 2**22 + 1}, {"name": "restarting", "pid": 0}]

    async def reply(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.write(json.dumps({"ok": True, "daemons": daemons, "other_pids": {"leaky": leaky.pid}}).encode() + b"\n")
        writer.close()

    async with await asyncio.start_unix_server(reply, tmp_path / "s"):
        (usage,) = await sample_daemons(tmp_path / "s")
    await leaky.communicate(b"")
    assert (usage.name, usage.open_files, usage.open_files_limit) == ("leaky", 103, 200)
    assert 50 << 20 < usage.memory_bytes < 70 << 20


async def test_the_machine_is_sampled_while_pyswarmd_is_down(tmp_path: Path):
    sampler = UsageSampler(supervisor_socket=tmp_path / "missing")
    async with asyncio.TaskGroup() as group:
        await sampler._sample(group)
        assert await sampler._sample(group)
