"""Supervise one daemon: start or adopt it, watch it, and restart it with exponential backoff.

A manager whose state is locked signals that by its exit status, and is not restarted until there is an unlock key. Keys
are held in this process's memory and passed to the new manager through a pipe, never through the disk, the environment
or a command line.
"""

import asyncio
import os
import re
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from select import PIPE_BUF
from typing import TypeVar

from pyswarm.common.interpreter import DAEMON_VARIABLES, daemon_command
from pyswarm.common.log import get_logger
from pyswarm.common.pki.unlock_key import LOCKED_EXIT_STATUS
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor.prefork import PreforkedProcess
from pyswarm.worker.supervisor.process_samples import thaw
from pyswarm.worker.supervisor.processes import Process, readable

log = get_logger(__name__)

T = TypeVar("T")

RESTART_DELAY_FIRST_SECONDS = 0.1
RESTART_DELAY_MAX_SECONDS = 5.0
BACKOFF_RESET_SECONDS = 10.0
"""A daemon that ran for this long has its restart backoff reset."""

CRASH_LOOP_EXITS = 3
"""A daemon that has exited this many times, each within `BACKOFF_RESET_SECONDS`, is in a crash loop."""

STOP_SECONDS = 10.0

KILL_SECONDS = 5.0
"""A process that outlives SIGKILL by this long is in uninterruptible sleep."""

_is_log_line = re.compile(r"\d{4}-\d\d-\d\dT").match
"""Matches a timestamped log line, as opposed to a line of the daemon's exit message."""

UNLOCK_KEYS_FLAG = "--unlock-keys-on-stdin"

MODULES = {
    "pyswarm-runtime": "pyswarm.agent_runtime.main",
    "pyswarm-worker": "pyswarm.worker.main",
    "pyswarm-manager": "pyswarm.manager.main",
    "pyswarm-names": "pyswarm.worker.dns.main",
    "pyswarm-floating": "pyswarm.worker.floating.main",
    "pyswarm-engine": "pyswarm.engine.main",
    "pyswarm-agent": "pyswarm.worker.docker.main",
}


_MALLOC_THRESHOLDS = {"MALLOC_MMAP_THRESHOLD_": str(2 << 20), "MALLOC_TRIM_THRESHOLD_": str(4 << 20)}
"""mallopt(3): retain up to 4 MiB of freed memory. By default the C library returns each large message's memory to the
kernel, and faulting it in again takes thirty times as long as writing the message.
"""

_LOW_MEMORY = {"MALLOC_ARENA_MAX": "1", "PYTHONNODEBUGRANGES": "1"}
"""One malloc arena, as the GIL serializes threads anyway, and no columns in tracebacks: saves 8 MiB per node."""

_NO_FORK_HANDLERS = {"GRPC_ENABLE_FORK_SUPPORT": "0"}
"""uvloop starts programs with fork(). gRPC would restart its threads in the child, which can crash before its exec."""


def daemon_environment() -> dict[str, str]:
    required = {**_NO_FORK_HANDLERS, **DAEMON_VARIABLES, "PYTHONUNBUFFERED": "1"}
    return {**_MALLOC_THRESHOLDS, **_LOW_MEMORY, **os.environ, **required}


class Daemon:
    """A supervised daemon. Unless `stop` is called, its process outlives this object for the next pyswarmd to adopt."""

    restarts_at_once_if_killed = False
    """Set for daemons whose clients wait on their sockets: SIGKILL does not indicate a fault, so skip the backoff."""

    def __init__(self, name: str, paths: NodePaths) -> None:
        self.name = name
        self.restarts = 0
        self.process: Process | None = None
        self.unlock_keys: tuple[str, ...] = ()
        """The unlock keys passed to each new process."""
        self.locked = asyncio.Event()
        """Set when it has exited because none of the keys unlocks its state."""
        self.crash_looping = asyncio.Event()
        """Set while it is in a crash loop. It is still restarted."""
        self.has_ended = asyncio.Event()
        """Set when its process has exited by itself, until the next one starts."""
        self.is_adopted = False
        """Whether its process was started by an earlier pyswarmd."""
        self.preforked: PreforkedProcess | None = None
        """Becomes its next process. Later processes are started with a plain exec."""
        self._unkillable: Process | None = None
        self._exit_wait: asyncio.Timeout | None = None
        self._spawn_error = ""
        self._paths = paths
        self._supervisor_task: asyncio.Task[None] | None = None

    @property
    def is_supervised(self) -> bool:
        return self._supervisor_task is not None

    @property
    def is_running(self) -> bool:
        """Whether it has a process, even one that has not been adopted yet."""
        return self._find_process() is not None

    @property
    def unkillable(self) -> Process | None:
        """An earlier process that is stuck in the kernel with SIGKILL pending. It may still hold locks and ports."""
        if self._unkillable is not None:
            self._unkillable.reap()
            if self._unkillable.is_replaced:
                self._unkillable = None
        return self._unkillable

    @property
    def pid_file(self) -> Path:
        return self._paths.pid_file(self.name)

    @property
    def log_file(self) -> Path:
        return self._paths.logs / f"{self.name}.log"

    def start(self) -> None:
        """Start supervising the daemon. Idempotent."""
        if self._supervisor_task is None:
            self.locked.clear()
            self.crash_looping.clear()
            self._supervisor_task = asyncio.create_task(self._supervise(), name=f"supervise-{self.name}")

    async def stop(self, signum: signal.Signals = signal.SIGTERM, *, seconds: float = STOP_SECONDS) -> None:
        """Stop supervising and end the process: `signum` first, then SIGKILL after `seconds`."""
        await self.stop_supervising()
        await self.discard_preforked()
        self.locked.clear()
        process = self.process or self._find_process()
        if process is None:
            return
        await self.terminate(process, signum, seconds=seconds)
        process.reap()
        self.process = None
        self.pid_file.unlink(missing_ok=True)

    async def terminate(
        self, process: Process, signum: signal.Signals = signal.SIGTERM, *, seconds: float = STOP_SECONDS
    ) -> None:
        """End one of its processes: `signum` first, then SIGKILL after `seconds`. A supervised daemon is restarted."""
        process.signal(signum)
        process.signal(signal.SIGCONT)  # a stopped process handles no signal
        if not await process.exits_within(seconds):
            log.warning("daemon did not stop in time", daemon=self.name, pid=process.pid)
            await self.kill(process)

    async def kill(self, process: Process) -> None:
        """Kill one of its processes, and stop waiting for it if it cannot be killed."""
        process.signal(signal.SIGKILL)
        try:
            thaw(process.pid)  # with cgroup v1, SIGKILL has no effect on a frozen process
        except OSError as error:
            log.warning("failed to thaw a frozen daemon", daemon=self.name, pid=process.pid, reason=error)
        if await process.exits_within(KILL_SECONDS):
            return
        log.error("daemon cannot be killed: it is blocked in the kernel", daemon=self.name, pid=process.pid)
        # Abandon only one process at a time: its successors may well get stuck in the same place.
        if self.unkillable is None:
            self._unkillable = process
            if self._exit_wait is not None and self.process == process:
                self._exit_wait.reschedule(0)

    def send_signal(self, signum: signal.Signals) -> None:
        """Send its process a signal, even if that process has not been adopted yet."""
        if (process := self.process or Process.read(self.pid_file)) is not None:
            process.signal(signum)

    async def stop_supervising(self) -> None:
        """Stop supervising, but leave the process running."""
        task, self._supervisor_task = self._supervisor_task, None
        if task is not None:
            task.cancel()
            await asyncio.wait({task})

    async def discard_preforked(self) -> None:
        preforked, self.preforked = self.preforked, None
        if preforked is not None:
            await preforked.discard()

    def log_tail(self, lines: int = 5) -> str:
        """Return the last lines of the daemon's log, for an error message."""
        try:
            with self.log_file.open("rb") as file:
                file.seek(max(0, self.log_file.stat().st_size - 8192))
                return "\n".join(file.read().decode(errors="replace").splitlines()[-lines:])
        except FileNotFoundError:
            return ""

    def exit_message(self) -> str:
        """Return the message that the daemon printed when it last exited: the reason and the remedy."""
        trailing: list[str] = []
        for line in reversed(self.log_tail(50).splitlines()):
            if line.startswith(f"{self.name}: "):
                return "\n".join([line.removeprefix(f"{self.name}: "), *trailing])
            trailing = [] if _is_log_line(line) else [line, *trailing]
        return ""

    def last_error(self) -> str:
        """Return, on one line, why the daemon could not start: its own message, or else the end of its log."""
        # The traceback of an ExceptionGroup is drawn in a frame.
        last_line = self.log_tail().rstrip("+- \n").rpartition("\n")[2].lstrip("| ")
        return " ".join((self._spawn_error or self.exit_message() or last_line or "it logged no error").split())

    async def _supervise(self) -> None:
        delay_seconds = RESTART_DELAY_FIRST_SECONDS
        quick_exits = 0
        loop = asyncio.get_running_loop()
        while True:
            started = loop.time()
            try:
                status = await self._run_once()
                self._spawn_error = ""
            except OSError as error:
                log.error("failed to start a daemon", daemon=self.name, reason=error)
                status, self._spawn_error = None, str(error)
            self.process = None
            self.has_ended.set()
            if status == LOCKED_EXIT_STATUS:
                log.warning("daemon is locked", daemon=self.name, keys_tried=len(self.unlock_keys))
                self._supervisor_task = None
                self.locked.set()
                return
            self.restarts += 1
            quick_exits += 1
            skips_backoff = self.restarts_at_once_if_killed and status == -signal.SIGKILL
            if loop.time() - started >= BACKOFF_RESET_SECONDS or skips_backoff:
                delay_seconds = RESTART_DELAY_FIRST_SECONDS
                quick_exits = 0
                self.crash_looping.clear()
            elif quick_exits == CRASH_LOOP_EXITS:
                self.crash_looping.set()
            log.warning("daemon ended", daemon=self.name, status=status, restart_in_seconds=delay_seconds)
            await asyncio.sleep(delay_seconds)
            delay_seconds = min(delay_seconds * 2, RESTART_DELAY_MAX_SECONDS)

    async def _receive_handover(self, path: Path, receive: Callable[[socket.socket], T], *, seconds: float) -> T | None:
        """Return the sockets of a process that an earlier pyswarmd has started, or None if none responds at `path`."""
        with socket.socket(socket.AF_UNIX) as client:
            client.setblocking(False)
            try:
                client.connect(str(path))
                async with asyncio.timeout(seconds):
                    await readable(client.fileno())
                return receive(client)
            except OSError as error:
                log.debug("no running process to take sockets over from", daemon=self.name, reason=repr(error))
                return None

    def _standard_input(self) -> AbstractContextManager[int]:
        return _filled_pipe("\n".join(self.unlock_keys).encode())

    async def _run_once(self) -> int | None:
        """Adopt the daemon's process, else start one, and return its status when it has ended."""
        self.has_ended.clear()
        self.process = self._find_process()
        self.is_adopted = self.process is not None
        if self.process is not None:
            log.info("daemon adopted", daemon=self.name, pid=self.process.pid)
        else:
            self.process = self._spawn()
        return await self._exit_status(self.process)

    async def _exit_status(self, process: Process) -> int | None:
        """Wait until the process has ended, or `kill` has abandoned it."""
        try:
            async with asyncio.timeout(None) as self._exit_wait:
                return await process.ended()
        except TimeoutError:
            self.pid_file.unlink(missing_ok=True)
            return -signal.SIGKILL
        finally:
            self._exit_wait = None

    def _find_process(self) -> Process | None:
        """Return the daemon's process if it is running. A killed pyswarmd may not have written the last pid file."""
        recorded = Process.read(self.pid_file)
        if recorded is not None:
            return recorded
        alternatives = [self._arguments, [*self._arguments, UNLOCK_KEYS_FLAG]]
        unrecorded = Process.with_arguments(*alternatives, exclude=self.unkillable)
        if unrecorded is not None:
            unrecorded.write(self.pid_file)
        return unrecorded

    @property
    def _arguments(self) -> list[str]:
        return ["-m", MODULES[self.name], "--root", str(self._paths.root)]

    def _spawn(self) -> Process:
        """Raises OSError if the machine lacks the resources for a process or its files."""
        self._paths.logs.mkdir(parents=True, exist_ok=True)
        arguments = [*self._arguments, UNLOCK_KEYS_FLAG] if self.unlock_keys else self._arguments
        with self.log_file.open("ab") as output, self._standard_input() as stdin:
            preforked, self.preforked = self.preforked, None
            if preforked is not None and preforked.activate(arguments, stdin=stdin, output=output.fileno()):
                return self._record_child(preforked.process.pid)
            child = subprocess.Popen(
                daemon_command(*arguments),
                stdin=stdin,
                stdout=output,
                stderr=output,
                cwd="/",
                env=daemon_environment(),
                start_new_session=True,
            )
        # Reaped through the pidfd; Popen must not try it too.
        child.returncode = 0
        return self._record_child(child.pid)

    def _record_child(self, pid: int) -> Process:
        """Write the pid file of a newly started child. If that fails, kill the child and raise OSError."""
        process = Process.of(pid) or Process(pid, 0)
        try:
            process.write(self.pid_file)
        except OSError:
            # Otherwise the next pyswarmd would not find the process, and would start a second one.
            process.signal(signal.SIGKILL)
            os.waitpid(process.pid, 0)
            raise
        log.info("daemon started", daemon=self.name, pid=pid)
        return process


@contextmanager
def _filled_pipe(content: bytes) -> Iterator[int]:
    """Yield the read end of a pipe that contains `content` and whose write end is closed."""
    assert len(content) <= PIPE_BUF, "the content must fit the pipe's buffer: there is no reader yet"
    read_end, write_end = os.pipe()
    try:
        try:
            os.write(write_end, content)
        finally:
            os.close(write_end)
        yield read_end
    finally:
        os.close(read_end)
