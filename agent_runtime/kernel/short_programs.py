"""Run a short-lived helper program to completion, using posix_spawn because the daemon must not fork."""

import os
import signal
from collections.abc import Sequence

from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.process import wait_for_exit
from pyswarm.common.descriptors import wait_until_ready

_MESSAGE_BYTES_MAX = 600


def run_program(
    path: str, arguments: Sequence[str], *, stdin: bytes = b"", timeout_seconds: float | None = None
) -> str | None:
    """Return None if the program succeeds, else why it failed, on one line. Raises OSError if it cannot be started."""
    with open(os.memfd_create("input"), "rb") as source, open(os.memfd_create("output"), "rb") as output:
        os.pwrite(source.fileno(), stdin, 0)
        streams = [(os.POSIX_SPAWN_DUP2, file.fileno(), number) for number, file in enumerate((source, output, output))]
        pid = os.posix_spawn(path, [path, *arguments], {}, file_actions=streams)
        try:
            with closing_descriptor(os.pidfd_open(pid)) as pidfd:
                has_ended = wait_for_exit(pidfd, timeout_seconds)
        finally:
            os.kill(pid, signal.SIGKILL)  # a no-op once it has exited; the pid cannot be reused before it is reaped
            status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if not has_ended:
            return f"it did not end within {timeout_seconds:g} s"
        if status == 0:
            return None
        message = os.pread(output.fileno(), _MESSAGE_BYTES_MAX, 0).decode(errors="replace")
        return " ".join(message.split()) or f"exit status {status}"


async def wait_for_child(pid: int) -> None:
    """Wait for a child's exit, without reaping it."""
    with closing_descriptor(os.pidfd_open(pid)) as pidfd:
        await wait_until_ready(pidfd, to_write=False)
