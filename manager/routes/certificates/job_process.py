"""Run one ACME job in a child process, because the `acme` library blocks and would stay in the manager's memory.

Keys travel through pipes. The process ends with the caller's task, and with the caller's process.
"""

import asyncio
import sys
from asyncio.subprocess import PIPE
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from pyswarm.common.log import get_logger
from pyswarm.manager.routes.certificates.jobs import AcmeFailed, AcmeJob, AcmeOutcome

log = get_logger(__name__)

COMMAND: Final = ("setpriv", "--pdeathsig", "KILL", "--", sys.executable, "-P", "-m", f"{__package__}.job_main")
TIMEOUT_SECONDS: Final = 120.0
_EXIT_SECONDS: Final = 2.0


async def run_in_process(job: AcmeJob) -> AcmeOutcome:
    """Run the job and return its outcome. If the process itself fails, the outcome is an `AcmeFailed`."""
    try:
        process = await asyncio.create_subprocess_exec(*COMMAND, stdin=PIPE, stdout=PIPE, stderr=PIPE)
    except OSError as error:
        return _failure(f"failed to start: {error}")
    try:
        # It must not inherit the manager's protection from the OOM killer.
        with suppress(OSError):
            Path(f"/proc/{process.pid}/oom_score_adj").write_text("500")
        async with asyncio.timeout(TIMEOUT_SECONDS):
            output, errors = await process.communicate(msgspec.json.encode(job))
    except TimeoutError:
        return _failure(f"timed out after {TIMEOUT_SECONDS:g} seconds")
    except RuntimeError:  # uvloop's error for a write to a process that has already exited
        return _failure("exited before it had read its job")
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError, TimeoutError):
                process.kill()
                async with asyncio.timeout(_EXIT_SECONDS):
                    await process.wait()
    try:
        outcome: AcmeOutcome = msgspec.json.decode(output, type=AcmeOutcome)
    except msgspec.DecodeError:
        log.error("the ACME client crashed", host=job.host, stderr=errors[-2000:].decode(errors="replace"))
        return _failure(f"exited with status {process.returncode}")
    return outcome


def _failure(problem: str) -> AcmeFailed:
    return AcmeFailed("unavailable", f"the ACME client {problem}", "See the manager's log on the leader.")
