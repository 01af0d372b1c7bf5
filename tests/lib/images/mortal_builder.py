"""Start hundreds of runtime daemons that are killed at a chosen step. Each is forked from a process that has done
all imports.

As a program it reads a step number from each line, and writes a daemon's pid, then another line when that has ended.
"""

import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])
    from lib.runtime import kill_at_step

    import pyswarm.agent_runtime.builder.handlers
    import pyswarm.agent_runtime.pool.jobs
    import pyswarm.agent_runtime.pool.replication.jobs
    import pyswarm.agent_runtime.volume.backup.jobs  # noqa: F401 - else their files would be steps
    from pyswarm.agent_runtime.main import main

    kill_at_step.load_runtime_modules()
    for line in sys.stdin:
        if (pid := os.fork()) == 0:
            os.environ[kill_at_step.VARIABLE] = line
            kill_at_step.install(only_changes=True)
            main()
            os._exit(0)
        print(pid, flush=True)
        # Do not reap it, so that its pid is not reused before the next request.
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        print(flush=True)
        sys.stdin.readline()
        os.waitpid(pid, 0)
    sys.exit()

import asyncio

from lib.images.build_host import BuildHost
from lib.util.timeouts import TIMEOUT_SECONDS


class KillableDaemons:
    def __init__(self, node: BuildHost, parent: asyncio.subprocess.Process) -> None:
        self._node = node
        self._parent = parent

    @asynccontextmanager
    async def daemon(self, at: int) -> AsyncIterator[int]:
        """Yield the pid of a daemon that dies `at` steps after SIGUSR2, or else at the end of the block."""
        requests, replies, socket = self._parent.stdin, self._parent.stdout, self._node.paths.runtime_socket
        assert requests is not None
        assert replies is not None
        requests.write(b"%d\n" % at)
        pid = int(await asyncio.wait_for(replies.readline(), TIMEOUT_SECONDS))
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                while not socket.exists():  # noqa: ASYNC110
                    await asyncio.sleep(0.005)
                await self._node.connect()
            yield pid
        finally:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            await replies.readline()
            requests.write(b"\n")
            socket.unlink(missing_ok=True)


@asynccontextmanager
async def mortals(node: BuildHost) -> AsyncIterator[KillableDaemons]:
    """The node's regular daemon is stopped meanwhile."""
    await node.kill_daemon()
    with (node.paths.logs / "runtime.log").open("ab") as log:
        parent = await asyncio.create_subprocess_exec(
            *(sys.executable, __file__, "--root", node.root),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            env=os.environ | node.environment,
        )
    try:
        yield KillableDaemons(node, parent)
    finally:
        assert parent.stdin is not None
        parent.stdin.close()
        await parent.wait()
        await node.start_daemon()
