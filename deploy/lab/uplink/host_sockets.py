"""Relay the unix sockets of a lab's hosts, so that the owner's `pyswarm` and `docker` commands reach their daemons.

Each socket has the same path on the machine as in its host, where a tmpfs covers the folder. On the machine, only the
user who runs the lab can write to that folder and to those above it.
"""

import asyncio
import os
import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.process import ProcessHandle
from pyswarm.deploy.lab.uplink.record import Owner
from pyswarm.deploy.lab.uplink.relay import relay_connections
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)


class HostSockets:
    """A socket exists on the machine only while it does in its host, since commands test for that."""

    def __init__(self, owner: Owner, tasks: asyncio.TaskGroup) -> None:
        self._owner = owner
        self._tasks = tasks
        self._relays: dict[Path, tuple[ProcessHandle, asyncio.Task[None]]] = {}

    def update(self, hosts: Iterable[LabHost]) -> None:
        wanted: dict[Path, ProcessHandle] = {}
        for host in hosts:
            for path in _relayed_paths(host):
                if host.init is not None and host.is_running and os.path.exists(_path_in_host(host.init, path)):
                    wanted[path] = host.init
                elif path not in self._relays:
                    path.unlink(missing_ok=True)  # left by an uplink that was killed

        for path, (init, _) in list(self._relays.items()):
            if wanted.get(path) != init:
                self._close(path)
        for path in wanted.keys() - self._relays.keys():
            try:
                self._open(path, wanted[path])
            except OSError as error:
                log.warning("failed to relay a host's socket", path=str(path), reason=str(error))

    def close(self) -> None:
        for path in list(self._relays):
            self._close(path)

    def _open(self, path: Path, init: ProcessHandle) -> None:
        path.unlink(missing_ok=True)
        with ExitStack() as on_failure:
            listener = on_failure.enter_context(
                socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            )
            listener.bind(str(path))
            path.chmod(0o600)  # nobody can connect before `listen`
            os.chown(path, self._owner.uid, self._owner.gid, follow_symlinks=False)
            listener.listen(socket.SOMAXCONN)
            on_failure.pop_all()

        task = self._tasks.create_task(relay_connections(listener, partial(_connect, init, path)))
        task.add_done_callback(lambda _: listener.close())
        self._relays[path] = init, task

    def _close(self, path: Path) -> None:
        self._relays.pop(path)[1].cancel()
        path.unlink(missing_ok=True)


def _relayed_paths(host: LabHost) -> tuple[Path, ...]:
    paths = NodePaths(host.state)
    return paths.supervisor_socket, paths.manager_socket, paths.worker_socket, paths.runtime_socket, paths.docker_socket


def _path_in_host(init: ProcessHandle, path: Path) -> str:
    return f"/proc/{init.pid}/root{path}"


async def _connect(init: ProcessHandle, path: Path) -> socket.socket:
    with _opened_in_host(init, path) as address, ExitStack() as on_failure:
        upstream = on_failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
        await asyncio.get_running_loop().sock_connect(upstream, address)
        on_failure.pop_all()
    return upstream


@contextmanager
def _opened_in_host(init: ProcessHandle, path: Path) -> Iterator[str]:
    """Yield a name for the host's socket that fits into the 108 bytes of an address. Raises OSError."""
    descriptor = os.open(_path_in_host(init, path), os.O_PATH | os.O_NOFOLLOW)
    try:
        # Checked after opening: another user's process may have got the pid, and chooses what its root folder holds.
        if not init.is_running:
            raise ProcessLookupError(f"the host of {path} is down")
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)
