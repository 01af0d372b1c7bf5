"""Make sure that pyswarmd runs: through systemd where its unit is installed, else in the background."""

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from pyswarm.cli.client.local.local_only import lab_host, require_local_node
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.settings import Settings
from pyswarm.common.concurrency.retry import poll
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.interpreter import python_command
from pyswarm.common.node.lock_file import is_locked
from pyswarm.common.sudo import sudo_remedy
from pyswarm.proto.errors import FailedPrecondition, Unavailable

START_TIMEOUT_SECONDS = 60.0
UNIT_TIMEOUT_SECONDS = 450.0
"""`systemctl start` waits up to two minutes for the network on Debian, and up to five for pyswarmd."""

UNIT = "pyswarmd.service"
_SYSTEMD_IS_RUNNING = Path("/run/systemd/system")
_UNIT_DIRECTORIES = (Path("/etc/systemd/system"), Path("/lib/systemd/system"), Path("/usr/lib/systemd/system"))


async def ensure_running(settings: Settings) -> None:
    """Return once pyswarmd answers; start it if it does not. Raises Unavailable after a deadline."""
    require_local_node(settings)
    if await _is_responding(settings):
        return
    if host := lab_host(settings):
        raise host.daemon_is_down()  # started from here, it would run in this machine's namespaces
    if settings.paths.root == Path("/") and _has_unit():
        await _start_unit()
        await _wait_until_responding(settings, None, log=f"`journalctl -u {UNIT}`")
        return
    process = _start_in_background(settings)
    await _wait_until_responding(settings, process, log=str(settings.paths.logs / "pyswarmd.log"))


async def start_and_wait(settings: Settings, is_ready: Callable[[], bool]) -> None:
    """Start pyswarmd if needed, and wait until its daemons are ready. Raises Unavailable."""
    await ensure_running(settings)
    try:
        async with time_limit(START_TIMEOUT_SECONDS):
            # Poll: asyncio cannot wait for a socket file to appear without a file watch.
            await poll(is_ready, interval_seconds=0.05)
    except TimeoutError as error:
        raise Unavailable(
            "this node's worker or its runtime is not running",
            remedy="Run `pyswarm info` for the cause. After an upgrade, restart pyswarmd.",
        ) from error


def _has_unit() -> bool:
    return _SYSTEMD_IS_RUNNING.is_dir() and any((directory / UNIT).exists() for directory in _UNIT_DIRECTORIES)


async def _start_unit() -> None:
    process = await asyncio.create_subprocess_exec(
        "systemctl", "start", UNIT, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE
    )
    try:
        async with time_limit(UNIT_TIMEOUT_SECONDS):
            _, stderr = await process.communicate()
    except TimeoutError as error:
        process.kill()
        await process.wait()
        raise Unavailable(
            f"systemd has not started {UNIT} after {UNIT_TIMEOUT_SECONDS:g} seconds",
            remedy="See what it waits for: `systemctl list-jobs`.",
        ) from error
    if process.returncode != 0:
        raise FailedPrecondition(
            f"systemctl start {UNIT} failed: {stderr.decode(errors='replace').strip()}",
            remedy=f"See `journalctl -u {UNIT}`."
            + (f" {sudo_remedy()}" if sys.platform == "linux" and os.geteuid() else ""),
        )


def _start_in_background(settings: Settings) -> "subprocess.Popen[bytes]":
    """Start pyswarmd in a new session, so that it outlives this command and its terminal."""
    settings.paths.logs.mkdir(parents=True, exist_ok=True)
    with (settings.paths.logs / "pyswarmd.log").open("ab") as log:
        return subprocess.Popen(
            python_command("-m", "pyswarm.worker.node", "--root", str(settings.paths.root)),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd="/",
            # A package's commands run with -E. pyswarmd's children cannot, because it sets PYTHONPATH for them.
            env=os.environ | {"PYTHONPATH": ""} if sys.flags.ignore_environment else None,
            start_new_session=True,
        )


async def _wait_until_responding(settings: Settings, process: "subprocess.Popen[bytes] | None", *, log: str) -> None:
    try:
        async with time_limit(START_TIMEOUT_SECONDS):
            # Poll: asyncio cannot wait for a socket file to appear without a file watch.
            while not await _is_responding(settings):
                # It also exits if another pyswarmd, which may not answer yet, was started first.
                if process is not None and process.poll() is not None and not is_locked(settings.paths.supervisor_lock):
                    raise Unavailable(
                        f"pyswarmd exited during startup with exit status {process.returncode}", remedy=f"See {log}."
                    )
                await asyncio.sleep(0.05)
    except TimeoutError as error:
        raise Unavailable(
            f"pyswarmd was started but does not answer after {START_TIMEOUT_SECONDS:g} seconds", remedy=f"See {log}."
        ) from error


async def _is_responding(settings: Settings) -> bool:
    with contextlib.suppress(Unavailable):
        await ask(settings, "status", timeout_seconds=5.0)
        return True
    return False
