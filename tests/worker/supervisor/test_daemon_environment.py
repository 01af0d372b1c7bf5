"""What the daemons' environment changes in their processes."""

import subprocess
import sys

import pytest

from pyswarm.worker.supervisor.daemons import daemon_environment

pytestmark = pytest.mark.long

_START_A_PROGRAM_BESIDE_A_SERVER = """
import asyncio, grpc, uvloop

async def main():
    server = grpc.aio.server()
    server.add_insecure_port("127.0.0.1:0")
    await server.start()
    await asyncio.sleep(0.05)
    process = await asyncio.create_subprocess_exec("true")
    assert await process.wait() == 0
    await server.stop(0)

uvloop.run(main())
"""


def test_starting_a_program_does_not_run_the_fork_handlers_of_grpc():
    """They restart gRPC's threads in the child, which then sometimes crashes before it reaches exec."""
    environment = daemon_environment() | {"GRPC_VERBOSITY": "DEBUG", "GRPC_TRACE": "fork"}
    command = [sys.executable, "-c", _START_A_PROGRAM_BESIDE_A_SERVER]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=30)
    assert [line for line in done.stderr.splitlines() if "fork_posix" in line or "PrepareFork" in line] == []


def test_pyswarmd_unblocks_the_signals_that_its_parent_has_blocked():
    """Its daemons inherit the mask, and a worker that misses SIGWINCH never learns that its node has joined."""
    program = (
        "import signal; from pyswarm.worker.node import main;"
        "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGWINCH, signal.SIGTERM]);"
        "main(); print(len(signal.pthread_sigmask(signal.SIG_BLOCK, ())))"
    )
    assert subprocess.check_output([sys.executable, "-c", program, "--can-notify"], text=True, timeout=30) == "0\n"
