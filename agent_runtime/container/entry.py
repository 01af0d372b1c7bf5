"""The daemon's in-memory state of one container: its record, lock and open descriptors."""

import asyncio
import errno
import os
from dataclasses import dataclass
from pathlib import Path

from pyswarm.agent_runtime.bundle.compiler.drop_privileges import ProgramSteps
from pyswarm.agent_runtime.bundle.runtime_spec import Spec
from pyswarm.agent_runtime.container.attach.clients import AttachedClients, TeeTarget
from pyswarm.agent_runtime.container.logs.drivers import target_for
from pyswarm.agent_runtime.container.logs.file import ContainerLog
from pyswarm.agent_runtime.container.logs.format import STDIN
from pyswarm.agent_runtime.container.logs.output import PipePump, Pump, Target
from pyswarm.agent_runtime.container.logs.reader import LogListener
from pyswarm.agent_runtime.container.logs.relay import Relay
from pyswarm.agent_runtime.container.logs.taps import Listener
from pyswarm.agent_runtime.container.logs.terminal_pump import TerminalPump
from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord
from pyswarm.agent_runtime.container.spawner.client import StartBarrierHandle
from pyswarm.agent_runtime.kernel.syscalls import suppress_errno
from pyswarm.common.clock import Clock
from pyswarm.proto.v1 import runtime_pb2 as pb


@dataclass
class HeldProcess:
    """A cloned child that waits to be started. `name` is its program's name; `terminal` is its terminal's master."""

    steps: ProgramSteps
    name: str
    terminal: int | None
    barrier: StartBarrierHandle | None = None
    pidfd: int | None = None

    def close(self) -> None:
        if self.terminal is not None:
            os.close(self.terminal)
        if self.barrier is not None:
            self.barrier.close()
        self.close_pidfd()

    def close_pidfd(self) -> None:
        if self.pidfd is not None:
            os.close(self.pidfd)
            self.pidfd = None


class Entry:
    """The state of one container. `record` is immutable, and only `Inventory` replaces it.

    `lock` serializes operations. `ended` is set once the container has stopped or been removed, and `cleaned` is set
    once its cgroup is removed. Both events are replaced for each run of a restartable container.
    """

    def __init__(self, record: ContainerRecord, directory: Path, tasks: asyncio.TaskGroup) -> None:
        self.record = record
        self.lock = asyncio.Lock()
        self.ended = asyncio.Event()
        self.cleaned = asyncio.Event()
        self.pidfd: int | None = None
        self.held: HeldProcess | None = None
        self.stop_reason = ""
        """The exit reason to report if the container did not exit by itself."""
        self.spec: Spec | None = None
        """The spec built at creation; None once it has been used, or in a later daemon."""
        self.prepared_apparmor_profile = ""
        """The profile that the held or starting process will get."""
        self._target = target_for(record, directory / "log", tasks)
        self.directory = directory
        self._tasks = tasks
        self._attached_clients: AttachedClients | None = None
        self.is_starting = False
        """A start is in progress, so a process exit that is reported now belongs to this run."""
        self.is_stopping = False
        """This run has been sent its stop signal."""
        self.unpause_count = 0
        """Counts unpauses, so that code that has frozen the container can detect an unpause in the meantime."""
        self.single_execs: dict[str, asyncio.Task[tuple[bytes, pb.ExecEnd]]] = {}
        """The execs that must run only once, by their ids."""
        self._output: Pump | None = None
        self._serialized_cache: tuple[ContainerRecord, bytes] | None = None
        self.terminal_recovery: asyncio.Task[None] | None = None
        """The task that fetches the container's terminal from the spawner after a daemon restart."""

    def reset_for_next_run(self) -> None:
        if self.ended.is_set():
            self.ended, self.cleaned = asyncio.Event(), asyncio.Event()
        self.stop_reason, self.terminal_recovery, self.is_stopping = "", None, False
        if self.log is not None and not self.log.is_closed:
            return  # a client may already be following it
        if self.log is not None:
            self.log.stop_compressing()
        self._target = target_for(self.record, self.directory / "log", self._tasks)

    @property
    def freeze_marker(self) -> Path:
        """The file that exists while a backup has the container paused, so that the next daemon thaws it."""
        return self.directory / "frozen"

    @property
    def attached_clients(self) -> AttachedClients:
        """The clients that are attached to the current run of a restartable container, or wait for its next run."""
        if self._attached_clients is None:
            self._attached_clients = AttachedClients()
            if self.record.is_alive and self.record.process is not None:
                self._attached_clients.begin(self.record.process.pid)
        return self._attached_clients

    def detach_clients(self, outcome: ContainerOutcome | None) -> None:
        if self._attached_clients is not None:
            self._attached_clients.end(outcome)
            self._attached_clients = None

    def apply_terminal_size(self) -> None:
        """Apply the requested size to the container's terminal, if it has one."""
        size = (self._attached_clients and self._attached_clients.size) or self.record.config.console_size
        if self.terminal is not None and size.rows and size.columns:
            self.terminal.resize(size.rows, size.columns)

    @property
    def serialized(self) -> bytes:
        """The encoded status message. Cached until the record changes, because listing needs it for every container."""
        if self._serialized_cache is None or self._serialized_cache[0] is not self.record:
            self._serialized_cache = self.record, self.record.to_message().SerializeToString()
        return self._serialized_cache[1]

    @property
    def log(self) -> ContainerLog | None:
        """The container's log, if its log driver supports reading."""
        if isinstance(self._target, Relay):
            return self._target.cache
        return self._target if isinstance(self._target, ContainerLog) else None

    @property
    def has_remote_log(self) -> bool:
        return isinstance(self._target, Relay)

    async def connect_log(self) -> None:
        """Connect to the container's remote log collector, if it has one. Raises OSError."""
        if isinstance(self._target, Relay):
            await self._target.open()

    @property
    def reads_output(self) -> bool:
        return self._output is not None

    def open_output(self, clock: Clock, terminal: int | None = None) -> None:
        """Start reading the container's output, from its pipes or from `terminal`, of which it takes ownership."""
        if isinstance(self._target, Relay):
            self._target.begin()
        target: Target = (
            TeeTarget(self._target, self.attached_clients) if self.record.config.restartable else self._target
        )
        if terminal is None:
            self._output = PipePump(self.directory, target, clock)
        else:
            self._output = TerminalPump(terminal, target, clock)

    @property
    def terminal(self) -> TerminalPump | None:
        return self._output if isinstance(self._output, TerminalPump) else None

    def listen(self, *, from_start: bool = False) -> Listener:
        """Return a listener for its output from now until it exits; the caller closes it.

        `from_start`: include earlier output, if its log is stored locally.
        """
        if isinstance(self._target, ContainerLog):
            return LogListener(self._target, from_start=from_start)
        if from_start and self.log is not None:
            return LogListener(self.log, from_start=True)
        return self._target.taps.listen()

    def open_stdin(self) -> int | None:
        """Return a descriptor for the container's stdin, or None if it has none. The caller must close it."""
        if not self.record.config.open_stdin:
            return None
        if self.terminal is not None:
            return self.terminal.writable()
        if self.record.config.tty:
            return None  # its terminal was lost with the spawner
        with suppress_errno(errno.ENXIO):
            return os.open(self.directory / STDIN, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        return None  # the container has closed its stdin

    async def drain_output(self) -> None:
        """After the container has exited, wait until its last output can be read."""
        if self.terminal_recovery is not None:
            await self.terminal_recovery
        if self._output is not None:
            await self._output.drain()

    def close_output(self) -> None:
        """Read the last output and close the log for its followers."""
        if self._output is not None:
            self._output.finish()
            self._output = None
        self._target.close()

    def close(self) -> None:
        """Release the entry's resources once the container has stopped or been removed."""
        self.close_output()
        self._close_pidfd()
        self.detach_clients(self.record.outcome)
        self.ended.set()

    def abandon_output(self) -> None:
        """Stop reading the container's output without draining it."""
        if self._output is not None:
            self._output.abandon()
            self._output = None

    def abandon(self) -> None:
        """Detach when the daemon stops; the container keeps running."""
        self.abandon_output()
        self._target.close()
        self.detach_clients(None)
        if self.log is not None:
            self.log.stop_compressing()
        self._close_pidfd()
        if self.held is not None:
            self.held.close()
            self.held = None

    def _close_pidfd(self) -> None:
        if self.pidfd is not None:
            os.close(self.pidfd)
            self.pidfd = None
