"""SSH agent forwarding from the client to a build step."""

import asyncio
import os
from pathlib import Path

import pytest
from lib.specs.builders import FakeClock
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.builder.session import BuildSession
from pyswarm.agent_runtime.builder.ssh_agent import forwarded_agent
from pyswarm.proto.v1 import build_pb2 as pb


@pytest.mark.parametrize("turns", range(10))
async def test_the_forwarded_agent_closes_when_its_step_ends_just_as_a_connection_breaks(tmp_path: Path, turns: int):
    session, path = BuildSession(FakeClock()), tmp_path / "agent"

    async def step() -> None:
        async with forwarded_agent(session, "default", path, (os.getuid(), os.getgid()), 0o600):
            _, writer = await asyncio.open_unix_connection(path)
            asked = await session.outputs.get()
            await session.deliver(pb.SessionReply(number=asked.question.number, error="no agent runs"))
            for _ in range(turns):
                await asyncio.sleep(0)
            writer.close()

    await asyncio.wait_for(step(), TIMEOUT_SECONDS)
