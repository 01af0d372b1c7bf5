"""Supervise the DNS server `pyswarm-names`: it runs only while the node has a network, on sockets that outlive it.

Containers depend on it, so it keeps running when pyswarmd stops. The next pyswarmd takes over its sockets and
then replaces it, so an upgrade loses no query.
"""

import asyncio
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from pyswarm.common.interpreter import python_command
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor.daemons import Daemon
from pyswarm.worker.supervisor.dns_sockets import DnsSockets
from pyswarm.worker.supervisor.processes import Process

log = get_logger(__name__)

HANDOVER_SECONDS = 5.0
LISTEN_SECONDS = 10.0
STOP_SECONDS = 2.0


class DnsDaemon(Daemon):
    restarts_at_once_if_killed = True

    def __init__(self, paths: NodePaths) -> None:
        super().__init__("pyswarm-names", paths)
        self._sockets: DnsSockets | None = None
        self._lock = asyncio.Lock()

    async def sync(self) -> None:
        """Run the server if the worker has written DNS records and created the namespace; otherwise stop it.

        Raises Unavailable if its sockets cannot be created.
        """
        async with self._lock:
            namespace = self._namespace_to_serve()
            if namespace is None:
                await self._end()
                return
            if self._sockets is None:
                self._sockets = await self._receive_handover(
                    self._paths.names_socket, DnsSockets.receive, seconds=HANDOVER_SECONDS
                )
                if self._sockets is not None and Process.read(self.pid_file) is None:
                    await self.stop(seconds=STOP_SECONDS)  # `leave_running` keeps it alive
            if self._sockets is None or self._sockets.namespace() != namespace:
                await self._end()
                self._sockets = await self._create_sockets()
            self.start()

    async def leave_running(self) -> None:
        """Called when pyswarmd stops. Removes the pid file, so that the next pyswarmd replaces the server."""
        async with self._lock:
            await self.stop_supervising()
            try:
                if self._sockets is not None and self._find_process() is None:
                    self._spawn()  # it has just exited, and no other process would hold the sockets
            except OSError as error:
                log.error("failed to start the DNS server for containers", reason=error)
            self.pid_file.unlink(missing_ok=True)
            self._close()

    async def end(self) -> None:
        """Stop the server and remove its files, because the node has no containers any more."""
        async with self._lock:
            self._paths.names_file.unlink(missing_ok=True)
            await self._end()

    @contextmanager
    def _standard_input(self) -> Iterator[int]:
        assert self._sockets is not None, "the sockets are created before the server starts"
        parent_end, child_end = socket.socketpair()
        with parent_end, child_end:
            self._sockets.send(parent_end)
            yield child_end.fileno()

    def _namespace_to_serve(self) -> int | None:
        """Return the inode of the overlay namespace. A boot leaves a plain file in its place, or nothing."""
        try:
            status = self._paths.overlay_namespace.stat()
        except FileNotFoundError:
            return None
        is_pinned = status.st_dev != self._paths.run.stat().st_dev
        return status.st_ino if is_pinned and self._paths.names_file.exists() else None

    async def _end(self) -> None:
        # A running server always has a handover socket, so most nodes skip the scan of all processes.
        if self.is_supervised or self._paths.names_socket.exists() or self.pid_file.exists():
            await self.stop(seconds=STOP_SECONDS)
        self._close()
        self.pid_file.unlink(missing_ok=True)
        self._paths.names_socket.unlink(missing_ok=True)

    def _close(self) -> None:
        sockets, self._sockets = self._sockets, None
        if sockets is not None:
            sockets.close()

    async def _create_sockets(self) -> DnsSockets:
        command = python_command("-m", "pyswarm.worker.dns.listen", str(self._paths.root), needs_pythonpath=True)
        parent_end, child_end = socket.socketpair()
        with parent_end, child_end:
            parent_end.setblocking(False)
            try:
                result = await asyncio.to_thread(
                    lambda: subprocess.run(
                        command, stdin=child_end.fileno(), capture_output=True, cwd="/", timeout=LISTEN_SECONDS
                    )
                )
                if result.returncode == 0:
                    return DnsSockets.receive(parent_end)
                reason = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            except (OSError, subprocess.TimeoutExpired) as error:
                reason = str(error)
        raise Unavailable(
            f"pyswarm-names cannot listen: {reason}",
            remedy=f"`nsenter --net={self._paths.overlay_namespace} ss -lntup` shows which process uses port 53.",
        )
