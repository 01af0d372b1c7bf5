"""The daemon's client for the spawner: connect to it or start it, send it start programs, and receive its events.

The daemon never forks: the spawner is started with posix_spawn and outlives the daemon. If it dies, its containers keep
running without a parent, and `on_lost` is called.
"""

import asyncio
import errno
import fcntl
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from pyswarm.agent_runtime.container.record import ExitRecord
from pyswarm.agent_runtime.container.spawner import protocol
from pyswarm.agent_runtime.kernel import mounts
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.calls import close_all
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.agent_runtime.kernel.program_format import FAILURE
from pyswarm.common import libc
from pyswarm.common.interpreter import SCRIPT_OPTIONS
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import Unavailable

log = get_logger(__name__)

_HELLO_SECONDS = 15.0
_REQUEST_TIMEOUT_SECONDS = 60.0
"""The spawner is assumed to be stuck if it has not answered a request after this long."""
_FIRST_FREE_DESCRIPTOR = 10
_encode, _decode = msgspec.json.Encoder().encode, msgspec.json.Decoder().decode


class StartBarrierHandle:
    """The start barrier of a held container: a pipe on which its process blocks just before execve.

    The daemon releases it directly, without a request to the spawner. `record` is the container's process.json, not yet
    published. `owned` is the set of the spawner's containers. The barrier is registered in `barriers` under the
    container's ID until it is closed.
    """

    def __init__(
        self,
        container_id: str,
        record: dict[str, Any],
        owned: set[str],
        barriers: dict[str, "StartBarrierHandle"],
        barrier: int,
        report: int,
    ) -> None:
        self.failure_recorded = asyncio.Event()
        """Set once the spawner has recorded the failed start, or has died."""
        self.record = record
        self.process = ProcessId(record["pid"], record["start_ticks"])
        self._container_id = container_id
        self._owned = owned
        self._barriers = barriers
        self._barrier_fd = barrier
        self._report = report
        barriers[container_id] = self

    def open(self) -> None:
        """Release the container. Raises BrokenPipeError if its process is gone."""
        protocol.release_barrier(self._barrier_fd)
        self._owned.add(self._container_id)

    async def wait_for_exec(self, *, seconds: float) -> None:
        """Return once the container has reached execve or been killed. Raises StartFailed, TimeoutError."""
        loop = asyncio.get_running_loop()
        reported: asyncio.Future[bytes] = loop.create_future()
        loop.add_reader(self._report, self._read_report, reported)
        timer = loop.call_later(seconds, _time_out, reported)
        try:
            if failure := await reported:
                self._owned.discard(self._container_id)
                # Wait for the spawner to write the exit record: the caller may erase that directory at once.
                async with asyncio.timeout(seconds):
                    await self.failure_recorded.wait()
                raise StartFailed(*FAILURE.unpack(failure))
        finally:
            timer.cancel()
            loop.remove_reader(self._report)

    def _read_report(self, reported: "asyncio.Future[bytes]") -> None:
        if not reported.done():
            reported.set_result(protocol.peek(self._report, FAILURE.size))

    def close(self) -> None:
        """Close the descriptors. A container that is still waiting exits once the spawner is asked to drop it."""
        if self._barriers.get(self._container_id) is self:
            del self._barriers[self._container_id]
        os.close(self._barrier_fd)
        os.close(self._report)


@dataclass(frozen=True)
class Started:
    """A container's main process and its start time (seconds since the epoch), or its start barrier if it is held."""

    process: ProcessId
    at: float
    barrier: StartBarrierHandle | None = None


class StartFailed(Exception):
    """A program did not reach execve: which operation failed (-1: the clone itself) with which errno."""

    def __init__(self, index: int, errno: int) -> None:
        super().__init__(f"operation {index} failed with errno {errno}")
        self.index = index
        self.errno = errno


class SpawnerClient:
    """Connection to the spawner. If `native` is true, a new spawner uses the C executor, provided that it was built.

    `on_exit(id, record)` is called for every exit; the record is None if it is only on disk.
    `on_lost()` is called when the spawner is gone, unless it never answered: the daemon would replace it at once, and
    so start failing spawners in an endless loop.
    """

    def __init__(
        self,
        directory: Path,
        log_file: Path,
        *,
        native: bool,
        on_exit: Callable[[str, ExitRecord | None], None],
        on_lost: Callable[[], None],
    ) -> None:
        self._directory = directory
        self._log_file = log_file
        self._native = native
        self._on_exit = on_exit
        self._on_lost = on_lost
        self._connection: socket.socket | None = None
        self._execs: dict[str, asyncio.Future[int | None]] = {}
        self._terminals: dict[str, asyncio.Future[int | None]] = {}
        self._starting: dict[str, asyncio.Future[Started]] = {}
        self._barriers: dict[str, StartBarrierHandle] = {}
        self._hello: asyncio.Future[dict[str, Any] | None] | None = None
        self._connecting = asyncio.Lock()
        self._writable = asyncio.Event()
        """Set when the spawner's socket is writable again, or the spawner is gone."""
        self._children: set[int] = set()
        """pidfds of the spawners that this daemon started, for reaping them."""
        self.pid: int | None = None
        self.owned: set[str] = set()
        """The containers that are children of the connected spawner."""

    async def connect(self, *, may_start: bool = True) -> None:
        """Connect to the running spawner, or start one if `may_start`, and fill `owned`. Raises Unavailable."""
        async with self._connecting:
            if self._connection is not None:
                return
            self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            # A spawner without containers exits once its daemon has left, even if a connection is waiting.
            if (existing := self._connect_existing()) is not None and await self._handshake(existing):
                return
            if may_start and not await self._handshake(self._spawn()):
                raise Unavailable("the container monitor (spawner) exited at startup", remedy=f"See {self._log_file}.")

    async def _handshake(self, connection: socket.socket) -> bool:
        """Wait for the spawner's hello. Return False if the spawner exits instead."""
        connection.setblocking(False)
        loop = asyncio.get_running_loop()
        self._hello = loop.create_future()
        self._connection = connection
        loop.add_reader(connection, self._receive)
        try:
            async with asyncio.timeout(_HELLO_SECONDS):
                hello = await self._hello
        except TimeoutError:
            self._disconnect()
            raise Unavailable(
                "the container monitor (spawner) is not responding", remedy=f"See {self._log_file}; try again."
            ) from None
        if hello is None:
            return False
        if hello["version"] != protocol.VERSION or "accepts_pauses" not in hello:
            self._disconnect()
            raise Unavailable(
                "the running container monitor (spawner) was started by a version that this runtime cannot take over",
                remedy="Reboot this node. Its containers keep running until then, but cannot be managed.",
            )
        self.pid, self.owned = hello["pid"], set(hello["containers"])
        return True

    @property
    def _socket_path(self) -> Path:
        return self._directory / "spawner.sock"

    def _connect_existing(self) -> socket.socket | None:
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            connection.connect(str(self._socket_path))
        except (FileNotFoundError, ConnectionRefusedError):
            connection.close()
            return None
        return connection

    def _spawn(self) -> socket.socket:
        """Start a spawner. It inherits the listening socket, so the daemon can connect immediately."""
        self._socket_path.unlink(missing_ok=True)
        scratch = self._directory / "scratch"
        scratch.mkdir(exist_ok=True, mode=0o700)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        listener.bind(str(self._socket_path))
        os.chmod(self._socket_path, 0o600)
        listener.listen(4)
        output = os.open(self._log_file, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o640)
        listener_fd = 3
        executor = "native" if self._native else "python"
        script = os.path.join(os.path.dirname(__file__), "main.py")
        # Omit column numbers from tracebacks to save memory. The daemons use an environment variable, which -E ignores.
        interpreter = [sys.executable, "-I", "-S", "-E", "-X", "no_debug_ranges", *SCRIPT_OPTIONS]
        arguments = [*interpreter, script, str(listener_fd), executor, str(scratch)]
        actions = [
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_DUP2, output, 1),
            (os.POSIX_SPAWN_DUP2, output, 2),
            (os.POSIX_SPAWN_DUP2, listener.fileno(), listener_fd),
        ]
        # Signals that the daemon inherited as ignored, such as a shell's SIGQUIT, must not be ignored in containers.
        all_signals = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
        program = _read_only_program()
        try:
            child = libc.spawn_in_new_session(
                f"/proc/self/fd/{program}",
                arguments,
                {},
                file_actions=actions,
                setsigdef=all_signals,
            )
        finally:
            os.close(program)
            os.close(output)
        log.info("started a spawner", pid=child)
        self._children.add(pidfd := libc.pidfd_open(child))
        asyncio.get_running_loop().add_reader(pidfd, self._reap, pidfd)
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        connection.connect(str(self._socket_path))
        listener.close()
        return connection

    async def start(
        self,
        container_id: str,
        descriptors: Sequence[int],
        *,
        into_cgroup: bool,
        terminal: bool,
        on_sent: Callable[[], None],
        seconds: float,
        joins_pid_namespace: bool = False,
        pauses: bool = False,
    ) -> Started:
        """Start a container, and return once it has reached execve. `protocol.py` describes the descriptors.

        The caller still owns them, and should close them in `on_sent`: closing an overlay's last descriptor takes a
        millisecond, and at that point others are still open. Raises StartFailed, Unavailable if the spawner is gone, or
        TimeoutError after `seconds`.
        """
        await self.connect()
        return await self._begin(
            "start",
            container_id,
            descriptors,
            on_sent,
            seconds,
            into_cgroup=into_cgroup,
            terminal=terminal,
            beside=joins_pid_namespace,
            pauses=pauses,
        )

    async def hold(
        self,
        container_id: str,
        descriptors: Sequence[int],
        *,
        into_cgroup: bool,
        terminal: bool,
        on_sent: Callable[[], None],
        seconds: float,
    ) -> StartBarrierHandle:
        """Like `start`, but the container waits at its start barrier. It exits if this daemon disconnects."""
        held = await self._begin(
            "hold", container_id, descriptors, on_sent, seconds, into_cgroup=into_cgroup, terminal=terminal
        )
        assert held.barrier is not None, "the response to a hold has a start barrier"
        return held.barrier

    async def drop(self, container_id: str) -> None:
        """Terminate a held container."""
        await self._send({"op": "drop", "id": container_id}, ())

    async def terminal(self, container_id: str) -> int | None:
        """Return the master of a container's terminal, or None if the spawner has none. The caller must close it."""
        if container_id not in self.owned:
            return None
        reply = self._terminals.setdefault(container_id, asyncio.get_running_loop().create_future())
        await self._send({"op": "terminal", "id": container_id}, ())
        return await reply

    async def execute(
        self, exec_id: str, descriptors: Sequence[int], *, into_cgroup: bool
    ) -> tuple[Started, asyncio.Future[int | None]]:
        """Start another process in a container, as `start` does; `exec_id` must differ from all container IDs.

        Also returns a future of its wait status, which is None if the spawner died and the status is lost.
        """
        ended: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()
        self._execs[exec_id] = ended
        try:
            return await self._begin("exec", exec_id, descriptors, into_cgroup=into_cgroup), ended
        except BaseException:
            self._execs.pop(exec_id, None)
            raise

    async def _begin(
        self,
        op: str,
        name: str,
        descriptors: Sequence[int],
        on_sent: Callable[[], None] = lambda: None,
        seconds: float = _REQUEST_TIMEOUT_SECONDS,
        **extra: bool,
    ) -> Started:
        if self._connection is None:
            await self.connect()
        loop = asyncio.get_running_loop()
        started: asyncio.Future[Started] = loop.create_future()
        self._starting[name] = started
        try:
            await self._send({"op": op, "id": name, **extra}, descriptors)
            on_sent()
            # The remaining work overlaps with the spawner's.
            timer = loop.call_later(seconds, _time_out, started)
            try:
                return await started
            finally:
                timer.cancel()
        finally:
            self._starting.pop(name, None)

    async def release(self, container_id: str) -> None:
        """Tell the spawner to release an exited container's resources. Does nothing if no spawner is connected."""
        if container_id in self.owned and self._connection is not None:
            self.owned.discard(container_id)
            await self._send({"op": "release", "id": container_id}, ())

    async def _send(self, message: dict[str, Any], descriptors: Sequence[int]) -> None:
        data = _encode(message)
        while self._connection is not None:
            try:
                protocol.send(self._connection, data, descriptors)
                return
            except BlockingIOError:
                await self._wait_writable(self._connection)
            except OSError as error:
                raise Unavailable(
                    f"lost the connection to the container monitor (spawner): {error}", remedy="Try again."
                ) from error
        raise Unavailable("lost the connection to the container monitor (spawner)", remedy="Try again.")

    async def _wait_writable(self, connection: socket.socket) -> None:
        """Wait until the socket is writable. Any number of senders may wait; all are woken and retry."""
        self._writable.clear()
        asyncio.get_running_loop().add_writer(connection, self._stop_waiting, connection)
        try:
            async with asyncio.timeout(_REQUEST_TIMEOUT_SECONDS):
                await self._writable.wait()
        except TimeoutError:
            raise Unavailable(
                "the container monitor (spawner) is not accepting requests", remedy=f"See {self._log_file}."
            ) from None

    def _stop_waiting(self, connection: socket.socket) -> None:
        asyncio.get_running_loop().remove_writer(connection)
        self._writable.set()

    def _receive(self) -> None:
        """Receive one message. The event loop calls this again while more are pending."""
        if self._connection is None:
            return
        try:
            message, descriptors = protocol.receive(self._connection, _decode)
        except BlockingIOError:
            return
        except OSError as error:
            log.warning("lost the spawner", error=error)
            message, descriptors = None, []
        if message is None:
            self._handle_loss()
        else:
            self._handle(message, descriptors)

    def _handle(self, message: dict[str, Any], descriptors: list[int]) -> None:
        event = message["event"]
        if event == "hello":
            if self._hello is not None and not self._hello.done():
                self._hello.set_result(message)
            return
        container_id = message["id"]
        future = self._starting.get(container_id)
        if event == "started":
            if container_id not in self._execs:
                self.owned.add(container_id)
            if future is not None and not future.done():
                future.set_result(Started(ProcessId(message["pid"], message["start_ticks"]), message["started_at"]))
        elif event == "held":
            self._accept_barrier(message, descriptors, future)
        elif event == "failed":
            if future is not None and not future.done():
                future.set_exception(StartFailed(message["index"], message["errno"]))
            elif container_id in self._barriers:
                self._barriers[container_id].failure_recorded.set()
            elif container_id in self.owned:  # started by the previous daemon; the failure is recorded on disk
                self._on_exit(container_id, None)
        elif event == "terminal":
            reply = self._terminals.pop(container_id, None)
            if reply is not None and not reply.done():
                reply.set_result(descriptors.pop() if descriptors else None)
            for descriptor in descriptors:
                os.close(descriptor)
        elif event == "exit" and (ended := self._execs.pop(container_id, None)) is not None:
            ended.set_result(message["status"])
        elif event == "exit":
            has_record = "finished_at" in message
            self._on_exit(container_id, ExitRecord(message["status"], message["finished_at"]) if has_record else None)

    def _accept_barrier(
        self, message: dict[str, Any], descriptors: list[int], future: "asyncio.Future[Started] | None"
    ) -> None:
        if future is None or future.done():
            close_all(descriptors)
        elif not descriptors:
            future.set_exception(StartFailed(-1, errno.EMFILE))
        else:
            barrier = StartBarrierHandle(message["id"], message["record"], self.owned, self._barriers, *descriptors)
            future.set_result(Started(barrier.process, 0.0, barrier))

    def _handle_loss(self) -> None:
        log.warning(
            "lost the connection to the container monitor (spawner); containers keep running",
            containers=len(self.owned),
        )
        self._disconnect()
        self.owned = set()  # a new set, since the dead spawner's barriers still refer to the old one
        for future in self._starting.values():
            if not future.done():
                future.set_exception(Unavailable("the container monitor (spawner) died while starting the container"))
        for barrier in self._barriers.values():
            barrier.failure_recorded.set()
        for ended in self._execs.values():
            ended.set_result(None)
        self._execs.clear()
        for reply in self._terminals.values():
            if not reply.done():
                reply.set_result(None)
        self._terminals.clear()
        if self._hello is not None and not self._hello.done():
            self._hello.set_result(None)
        else:
            self._on_lost()

    def _disconnect(self) -> None:
        if self._connection is not None:
            asyncio.get_running_loop().remove_reader(self._connection)
            self._stop_waiting(self._connection)
            self._connection.close()
            self._connection = self.pid = None

    def _reap(self, child: int) -> None:
        os.waitid(libc.P_PIDFD, child, os.WEXITED)
        self._forget(child)

    def _forget(self, child: int) -> None:
        asyncio.get_running_loop().remove_reader(child)
        os.close(child)
        self._children.discard(child)

    def close(self) -> None:
        """Disconnect from the spawner. It keeps its containers, and exits when it has none left."""
        self._disconnect()
        for child in list(self._children):
            self._forget(child)


def _time_out(started: "asyncio.Future[Any]") -> None:
    if not started.done():
        started.set_exception(TimeoutError())


def _read_only_program() -> int:
    """Return the Python executable on a detached read-only mount, which no process can find and so remount.

    A container can reach this file as /proc/self/exe of a clone of the spawner, and its root user owns the file. The
    read-only mount stops it from changing the file's content, mode or owner, even when no process is executing the file
    any more (CVE-2019-5736).
    """
    with closing_descriptor(mounts.clone_tree(Path(sys.executable).resolve(), recursive=False)) as tree:
        mounts.set_attributes(tree, n.MOUNT_ATTR_RDONLY)
        # Use a high number, which cannot collide with the descriptors that the spawner inherits.
        return fcntl.fcntl(tree, fcntl.F_DUPFD_CLOEXEC, _FIRST_FREE_DESCRIPTOR)
