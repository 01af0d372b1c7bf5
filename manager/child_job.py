"""Run one job in a child process, for libraries that block and would stay in the manager's memory.

The job and its outcome travel through pipes as JSON, so credentials appear in no argument list. The process ends with
the caller's task, and with the caller's process.
"""

import asyncio
from asyncio.subprocess import PIPE
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from pyswarm.common.interpreter import python_command

_EXIT_SECONDS: Final = 2.0


class ChildJobFailed(Exception):
    """The process returned no outcome. The message continues a sentence about the process."""

    def __init__(self, problem: str, *, stderr: str = "") -> None:
        super().__init__(problem)
        self.stderr = stderr


def module_command(module: str) -> tuple[str, ...]:
    return ("setpriv", "--pdeathsig", "KILL", "--", *python_command("-m", module))


async def run_child_job(
    command: Sequence[str],
    job: msgspec.Struct,
    outcome_type: Any,
    *,
    timeout_seconds: float,
    environment: Mapping[str, str] | None,
) -> Any:
    """Return the job's outcome, which is of `outcome_type`. Raises ChildJobFailed and TimeoutError."""
    try:
        process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=environment)
    except OSError as error:
        raise ChildJobFailed(f"failed to start: {error}") from error
    try:
        # It must not inherit the manager's protection from the OOM killer.
        with suppress(OSError):
            Path(f"/proc/{process.pid}/oom_score_adj").write_text("500")
        async with asyncio.timeout(timeout_seconds):
            output, errors = await process.communicate(msgspec.json.encode(job))
    except RuntimeError as error:  # uvloop's error for a write to a process that has already exited
        raise ChildJobFailed("exited before it had read its job") from error
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError, TimeoutError):
                process.kill()
                async with asyncio.timeout(_EXIT_SECONDS):
                    await process.wait()
    try:
        return msgspec.json.decode(output, type=outcome_type)
    except msgspec.DecodeError as error:
        stderr = errors[-2000:].decode(errors="replace")
        raise ChildJobFailed(f"exited with status {process.returncode}", stderr=stderr) from error
