"""The spawner: the parent process of all containers. Small, single-threaded and idle, so that it outlives the daemons.

It clones containers from start programs, writes each one's exit record before reporting the exit, and holds their
output pipes open, so that no output is lost while no daemon is reading. It makes no decisions: the program defines the
container. It exits when it has neither containers nor a daemon. After SIGTERM, only running containers count.

Its mount namespace holds only a tiny file system, because cloning copies the mount table, and so that a child that has
not pivoted yet cannot reach the host's files. Standard library only.
"""

import errno
import fcntl
import gc
import io
import os
import resource
import select
import signal
import socket
import sys
import time
from collections.abc import Sequence
from typing import Any

from pyswarm.agent_runtime.container.spawner import protocol
from pyswarm.agent_runtime.kernel import executor, process, syscalls
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.program_format import FAILURE, READY
from pyswarm.common.node.probes.id_map import in_user_namespace
from pyswarm.common.procfs import machine_identity

_OUTPUT_SLOTS = slice(1, 3)
"""The slots of stdout and stderr, which the spawner keeps open."""
_FIRST_DAEMON_SECONDS = 60.0
_FIRST_LONG_LIVED_FD = 512
"""Descriptors held for containers start at this number, above any that one start needs. A new child can then cheaply
avoid inheriting those of the other containers.
"""


class _Container:
    """A child of the spawner. Not a dataclass: importing that module would take a fifth of this process's memory."""

    def __init__(
        self,
        id: str,
        pid: int,
        directory: int | None,
        outputs: list[int],
        record: dict[str, object],
        report: int | None,
        barrier: int | None,
        is_held: bool,
    ) -> None:
        self.id = id
        self.pid = pid
        self.directory = directory
        """The directory for its records; None for an exec."""
        self.outputs = outputs
        self.record = record
        self.report = report
        self.barrier = barrier
        """The write end of the start barrier's pipe. Open while the container is held."""
        self.is_held = is_held
        """While this is true, the container must leave nothing on disk: see `_check_released`."""
        self.was_ready = False
        self.started = b""
        """The event to send to the daemon when it has reached execve."""
        self.failure: tuple[int, int] | None = None
        self.exited = False


class _Log(io.FileIO):
    """The spawner's stderr. Ignores write errors: crashing on a full disk would orphan all containers."""

    def write(self, text: Any) -> int:
        try:
            return super().write(text) or 0
        except OSError:
            return len(text)


def main(*, socket_descriptor: int, scratch: str, native: bool) -> None:
    """Serve daemons until no daemon or container is left. With `native`, use the C executor if it was built."""
    sys.stderr = io.TextIOWrapper(_Log(2, "w", closefd=False), write_through=True)
    listener = socket.socket(fileno=socket_descriptor)
    os.set_inheritable(socket_descriptor, False)
    machine = machine_identity()
    _enter_empty_root(scratch)
    syscalls.prctl(n.PR_SET_DUMPABLE, 0)
    syscalls.prctl(n.PR_SET_CHILD_SUBREAPER, 1)
    # One descriptor for the directory and two for the output of every container.
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    spawner = Spawner(listener, machine, native=native and executor.HAS_NATIVE)
    gc.collect()
    gc.freeze()
    gc.disable()
    if spawner.is_native:
        executor.keep_from_children()
    spawner.run()


def _enter_empty_root(scratch: str) -> None:
    """Pivot from the host's mounts to a file system that has only /proc and some mount points."""
    syscalls.unshare(n.CLONE_NEWNS)
    syscalls.mount("none", "/", "", n.MS_REC | n.MS_PRIVATE)
    syscalls.mount("tmpfs", scratch, "tmpfs", n.MS_NOSUID | n.MS_NODEV, "mode=700,size=64k")
    os.chdir(scratch)
    for name in ("proc", "rootfs", "empty"):
        os.mkdir(name, 0o755)
    syscalls.mount("proc", "proc", "proc", n.MS_NOSUID | n.MS_NODEV | n.MS_NOEXEC)
    if in_user_namespace():
        # There the kernel lets a container mount sysfs only if its mount namespace already shows all of one.
        os.mkdir("sys", 0o755)
        syscalls.mount("sysfs", "sys", "sysfs", n.MS_NOSUID | n.MS_NODEV | n.MS_NOEXEC)
    syscalls.pivot_root(".", ".")
    syscalls.unmount(".")
    os.chdir("/")


class Spawner:
    """The event loop: one listening socket, at most one daemon, the report pipes of starting containers, SIGCHLD."""

    def __init__(self, listener: socket.socket, machine: str, *, native: bool) -> None:
        self._listener = listener
        self.is_native = native
        self._machine = machine
        self._daemon: socket.socket | None = None
        self._containers: dict[str, _Container] = {}
        self._by_pid: dict[int, _Container] = {}
        self._reports: dict[int, _Container] = {}
        self._has_had_daemon = False
        self._is_terminating = False
        """Whether SIGTERM has arrived since the last daemon connected."""
        self._poll = select.epoll()
        self._poll.register(listener, select.EPOLLIN)
        self._wakeup, wakeup_write = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        signal.set_wakeup_fd(wakeup_write, warn_on_full_buffer=False)
        self._poll.register(self._wakeup, select.EPOLLIN)
        # Use handlers, not SIG_IGN: ignored signals would stay ignored in every container.
        for number in (signal.SIGCHLD, signal.SIGINT, signal.SIGHUP, signal.SIGPIPE):
            signal.signal(number, lambda *_: None)
        signal.signal(signal.SIGTERM, self._on_sigterm)

    def _on_sigterm(self, *_: object) -> None:
        self._is_terminating = True

    def _is_needed(self) -> bool:
        if self._daemon is not None or not self._has_had_daemon:
            return True
        if self._is_terminating:
            # At a shutdown no daemon will come for the last output of exited containers, and systemd would wait 90 s.
            return any(not container.exited for container in self._containers.values())
        return bool(self._containers)

    def run(self) -> None:
        while self._is_needed():
            events = self._poll.poll(None if self._has_had_daemon else _FIRST_DAEMON_SECONDS)
            if not events and not self._has_had_daemon:
                return  # the daemon that started us died before connecting
            for descriptor, _ in events:
                if descriptor == self._listener.fileno():
                    self._accept()
                elif self._daemon is not None and descriptor == self._daemon.fileno():
                    self._handle_request()
                elif descriptor == self._wakeup:
                    os.read(self._wakeup, 4096)
                    self._reap()
                elif descriptor in self._reports:
                    self._read_report(self._reports[descriptor])

    def _accept(self) -> None:
        connection, _ = self._listener.accept()
        pid, uid = _peer(connection)
        if uid != 0:
            print(f"refused process {pid} of user {uid}", file=sys.stderr, flush=True)
            connection.close()
            return
        self._disconnect()  # a new daemon takes over from one that is still closing
        self._daemon, self._has_had_daemon = connection, True
        self._is_terminating = False
        self._poll.register(connection, select.EPOLLIN)
        hello = {"event": "hello", "version": protocol.VERSION, "pid": os.getpid()}
        ids = [child.id for child in self._containers.values() if child.directory is not None and not child.is_held]
        self._send_event({**hello, "containers": ids, "accepts_pauses": True})

    def _disconnect(self) -> None:
        if self._daemon is not None:
            self._poll.unregister(self._daemon)
            self._daemon.close()
            self._daemon = None
            # Held containers belong to this daemon: the next one does not know about them.
            for container in self._containers.values():
                self._drop(container)

    def _send_event(self, message: dict[str, object], descriptors: Sequence[int] = ()) -> None:
        """Send an event to the daemon, if one is connected. A daemon that misses it reads the records on disk."""
        self._send(protocol.encode(message), descriptors)

    def _send(self, message: bytes, descriptors: Sequence[int] = ()) -> None:
        if self._daemon is None:
            return
        try:
            protocol.send(self._daemon, message, descriptors)
        except OSError as error:
            print(f"lost the daemon: {error}", file=sys.stderr, flush=True)
            self._disconnect()

    def _handle_request(self) -> None:
        assert self._daemon is not None
        try:
            message, descriptors = protocol.receive(self._daemon)
        except OSError:
            message, descriptors = None, []
        if message is None:
            self._disconnect()
            return
        operation = message["op"]
        if operation in ("start", "hold", "exec"):
            self._start(message, descriptors, is_exec=operation == "exec", is_held=operation == "hold")
        elif operation == "drop" and message["id"] in self._containers:
            self._drop(self._containers[message["id"]])
        elif operation == "terminal":
            self._hand_out_terminal(message["id"])
        elif operation == "release":
            self._release(message["id"])

    def _hand_out_terminal(self, container_id: str) -> None:
        container = self._containers.get(container_id)
        outputs = container.outputs if container is not None else []
        self._send_event({"event": "terminal", "id": container_id}, outputs[:1])

    def _start(self, message: dict[str, Any], descriptors: list[int], *, is_exec: bool, is_held: bool) -> None:
        container_id = message["id"]
        if not descriptors:
            self._send_event({"event": "failed", "id": container_id, "index": -1, "errno": errno.EMFILE})
            return
        program_file, *slots = descriptors
        directory = None if is_exec else slots.pop(0)
        cgroup = slots.pop(0) if message["into_cgroup"] else None
        # An exec's output is not kept open. A container's pipes, or its terminal's master, are kept open for the next
        # daemon. Only the container holds the slave, so that its closing can be detected.
        outputs = [] if is_exec else [slots.pop(0)] if message.get("terminal") else slots[_OUTPUT_SLOTS]
        try:
            pid_namespace_pidfd = slots[0] if is_exec else slots[-1] if message.get("beside") else None
            child = executor.clone(
                _read_all(program_file),
                slots,
                into_cgroup=cgroup,
                pid_namespace=pid_namespace_pidfd,
                native=self.is_native,
                shares_memory=not is_held,
                others_from=_FIRST_LONG_LIVED_FD,
                release_at_once=is_held or message.get("pauses", False),
            )
        except (OSError, ValueError) as error:
            print(f"cannot clone {container_id}: {error}", file=sys.stderr, flush=True)
            number = error.errno if isinstance(error, OSError) and error.errno else errno.EINVAL
            self._send_event({"event": "failed", "id": container_id, "index": -1, "errno": number})
            for descriptor in descriptors:
                os.close(descriptor)
            return
        for descriptor in descriptors:
            if descriptor != directory and descriptor not in outputs:
                os.close(descriptor)
        record: dict[str, object] = {
            "pid": child.pid,
            "start_ticks": process.start_ticks(child.pid) or 0,
            "machine": self._machine,
        }
        directory = None if directory is None else _move_high(directory)
        outputs = [_move_high(output) for output in outputs]
        report, barrier = child.report, child.barrier
        if is_held:
            report, barrier = _move_high(report), _move_high(barrier)
        container = _Container(container_id, child.pid, directory, outputs, record, report, barrier, is_held)
        self._containers[container_id] = self._by_pid[child.pid] = self._reports[report] = container
        self._poll.register(report, select.EPOLLIN)
        if not is_held:
            self._record_and_release(container)

    def _record_and_release(self, container: _Container) -> None:
        assert container.barrier is not None
        container.record["started_at"] = time.time()
        try:
            if container.directory is not None:
                protocol.write_record(container.directory, protocol.PROCESS_FILE, container.record)
        except OSError as error:
            print(f"cannot record {container.id}: {error}", file=sys.stderr, flush=True)
            container.failure = (-1, error.errno or errno.EIO)
            os.kill(container.pid, signal.SIGKILL)  # or a pausing child would report the closed barrier as the cause
        else:
            self._release_barrier(container)
        os.close(container.barrier)
        container.barrier = None
        # The child is running now; the rest overlaps with its setup.
        container.started = protocol.encode({"event": "started", "id": container.id, **container.record})

    def _hand_over(self, container: _Container) -> None:
        """Send the daemon what it needs to start a held container. The process record is written now to save time."""
        assert container.directory is not None, "an exec is never held"
        assert container.barrier is not None
        assert container.report is not None
        container.record["started_at"] = time.time()
        try:
            protocol.prepare_record(container.directory, protocol.PROCESS_FILE, container.record)
        except OSError as error:  # the daemon will miss the record and start a new process
            print(f"cannot record {container.id} yet: {error}", file=sys.stderr, flush=True)
        descriptors = container.barrier, container.report
        self._send_event({"event": "held", "id": container.id, "record": container.record}, descriptors)

    def _check_released(self, container: _Container) -> None:
        """Check whether the daemon has released a held container; it sends no message for that."""
        if container.is_held and container.barrier is not None and protocol.is_barrier_released(container.barrier):
            container.is_held = False
            os.close(container.barrier)
            container.barrier = None

    def _release_barrier(self, container: _Container) -> None:
        assert container.barrier is not None
        try:
            os.write(container.barrier, b"1")
        except BrokenPipeError:  # it was killed; the daemon sees a failed start
            container.failure = (-1, errno.EPIPE)

    def _drop(self, container: _Container) -> None:
        """Terminate a held container by closing its start barrier. The daemon may have died while starting it."""
        self._check_released(container)
        if container.is_held and container.barrier is not None:
            os.close(container.barrier)
            container.barrier = None
            assert container.directory is not None, "an exec is never held"
            try:
                protocol.delete_record(container.directory, protocol.PROCESS_FILE)
            except OSError as error:
                print(f"{container.id} will be wrongly reported as started: {error}", file=sys.stderr, flush=True)

    def _read_report(self, container: _Container) -> None:
        """Check whether a child has reached execve, which closes its report socket without data. A held child writes
        READY when it waits. A failure record is left in the socket, for the daemon to read as well.
        """
        assert container.report is not None
        data = protocol.peek(container.report, len(READY) + FAILURE.size)
        if len(data) != FAILURE.size and data[:1] == READY:
            os.read(container.report, len(READY))
            container.was_ready = True
            if container.barrier is not None:
                self._hand_over(container)
            return  # if there is more, this is called again
        self._check_released(container)
        if len(data) == FAILURE.size:
            container.failure = FAILURE.unpack(data)
        elif container.failure is None and container.started:
            self._send(container.started)
            container.started = b""
        self._poll.unregister(container.report)
        os.close(container.report)
        del self._reports[container.report]
        container.report = None

    def _reap(self) -> None:
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            container = self._by_pid.pop(pid, None)
            if container is not None:  # otherwise an orphan that was reparented to this subreaper
                self._on_exit(container, status)

    def _on_exit(self, container: _Container, status: int) -> None:
        while container.report is not None:
            self._read_report(container)
        self._check_released(container)
        container.exited = True
        if container.is_held:
            if container.barrier is not None and not container.was_ready:
                index, number = container.failure or (-1, errno.ESRCH)
                self._send_event({"event": "failed", "id": container.id, "index": index, "errno": number})
            self._forget(container)
            return
        record: dict[str, object] = {"status": status, "finished_at": time.time()}
        if container.failure is not None:
            record["failure"] = container.failure
        try:
            if container.directory is not None:
                protocol.write_record(container.directory, protocol.EXIT_FILE, record)
        except OSError as error:
            print(f"cannot write the exit record of {container.id}: {error}", file=sys.stderr, flush=True)
        if container.failure is not None:
            index, number = container.failure
            self._send_event({"event": "failed", "id": container.id, "index": index, "errno": number})
            self._forget(container)
        else:
            self._send_event({"event": "exit", "id": container.id, **record})
            if container.directory is None:
                self._forget(container)

    def _release(self, container_id: str) -> None:
        container = self._containers.get(container_id)
        if container is not None and container.exited:
            self._forget(container)

    def _forget(self, container: _Container) -> None:
        if self._containers.get(container.id) is container:  # unless a new one was started with this ID after the drop
            del self._containers[container.id]
        for descriptor in (container.directory, container.barrier, *container.outputs):
            if descriptor is not None:
                os.close(descriptor)


def _move_high(descriptor: int) -> int:
    """Move a long-lived descriptor to a high number, and return the new number."""
    try:
        moved = fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, _FIRST_LONG_LIVED_FD)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EMFILE):
            raise
        return descriptor  # RLIMIT_NOFILE is too low: children inherit a copy and close it
    os.close(descriptor)
    return moved


def _read_all(descriptor: int) -> bytes:
    return os.pread(descriptor, os.fstat(descriptor).st_size, 0)


def _peer(connection: socket.socket) -> tuple[int, int]:
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    return int.from_bytes(credentials[0:4], sys.byteorder), int.from_bytes(credentials[4:8], sys.byteorder)
