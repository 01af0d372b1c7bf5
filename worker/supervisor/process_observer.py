"""Sample one process repeatedly and collect the evidence that `hang_detection.py` evaluates."""

import socket
from dataclasses import dataclass
from pathlib import Path

from pyswarm.common.daemon.loop_heartbeat import find_heartbeat, read_heartbeat
from pyswarm.worker.supervisor import hang_detection
from pyswarm.worker.supervisor.hang_detection import Evidence, Probe, RunState, Sample, SocketState
from pyswarm.worker.supervisor.process_samples import is_polling, sample_process
from pyswarm.worker.supervisor.processes import Process


@dataclass
class ProcessObserver:
    """Collects the evidence about one process. For a healthy process, a check costs one read and one stat."""

    process: Process
    probe: Probe
    since: float
    socket_path: Path | None = None
    must_listen: bool = False
    evidence: Evidence | None = None
    _heartbeat_path: str | None = None
    _socket_id: tuple[int, int] | None = None
    _is_baseline: bool = False
    """Whether the last sample was a full one, whose counters the next can be compared with."""

    @property
    def has_heartbeat(self) -> bool:
        return self._heartbeat_path is not None

    def observe(self, now: float) -> Evidence | None:
        """Take a sample and return the evidence so far, or None if the process is gone."""
        pid, previous = self.process.pid, self.evidence
        if self._heartbeat_path is None and self.probe is not Probe.SPAWNER:
            self._heartbeat_path = find_heartbeat(pid)
        heartbeat = read_heartbeat(self._heartbeat_path) if self._heartbeat_path is not None else None
        socket_state = self._socket_state()
        if previous is not None and socket_state is SocketState.READY:
            is_alive = is_polling(pid) if heartbeat is None else heartbeat != previous.last.heartbeat
            if is_alive:
                sample = Sample(at=now, state=RunState.POLLING, heartbeat=heartbeat)
                self.evidence, self._is_baseline = hang_detection.accumulate(previous, sample, self.probe), False
                return self.evidence
        full_sample = sample_process(pid, at=now, heartbeat=heartbeat, socket=socket_state)
        if full_sample is None or self.process.is_replaced:
            return None
        if previous is None:
            self.evidence = Evidence(last=full_sample)
        else:
            if not self._is_baseline:
                previous = hang_detection.with_baseline(previous, full_sample)
            self.evidence = hang_detection.accumulate(previous, full_sample, self.probe)
        self._is_baseline = True
        return self.evidence

    def _socket_state(self) -> SocketState:
        if self.socket_path is None:
            return SocketState.READY
        socket_id = file_id(self.socket_path)
        # A killed predecessor leaves its socket file behind, so a file that is new to us has to accept a connection.
        if socket_id is not None and (socket_id == self._socket_id or _accepts_connections(self.socket_path)):
            self._socket_id = socket_id
            return SocketState.READY
        if self._socket_id is not None or (not self.must_listen and _has_listener(self.socket_path)):
            return SocketState.LOST
        return SocketState.AWAITED if self.must_listen else SocketState.READY


def file_id(path: Path) -> tuple[int, int] | None:
    """Return a file's identity. It includes a timestamp, because file systems reuse inode numbers at once."""
    try:
        status = path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return None
    return status.st_ino, status.st_mtime_ns


def _accepts_connections(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
        try:
            client.connect(str(path))
        except BlockingIOError:
            return True  # it listens, and its backlog is full
        except (ConnectionRefusedError, FileNotFoundError):
            return False
        return True


def _has_listener(path: Path) -> bool:
    """Whether a server whose socket file is gone still listens. `serve_unix` binds another name and renames it."""
    return b" %b\n" % bytes(path.with_suffix(".starting")) in Path("/proc/net/unix").read_bytes()
