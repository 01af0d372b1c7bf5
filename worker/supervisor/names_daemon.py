"""`pyswarm-names` as pyswarmd keeps it: only while the node has a network, and with sockets that outlive it.

Containers cannot do without it, so it goes on like them when pyswarmd is told to end. The next pyswarmd calls for its
sockets and then puts a new one in its place: an upgrade loses no question.
"""

import asyncio
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from pyswarm.proto.errors import Unavailable
from pyswarm.proto.log import get_logger
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor.daemons import Daemon
from pyswarm.worker.supervisor.names_sockets import NamesSockets
from pyswarm.worker.supervisor.processes import Process, readable

log = get_logger(__name__)

HAND_OVER_SECONDS = 5.0
LISTEN_SECONDS = 10.0
STOP_SECONDS = 2.0


class NamesDaemon(Daemon):
    def __init__(self, paths: NodePaths) -> None:
        super().__init__("pyswarm-names", paths)
        self._sockets: NamesSockets | None = None
        self._one_at_a_time = asyncio.Lock()

    async def look(self) -> None:
        """Have the server run if the worker has written names and made the namespace, and else not.

        Raises Unavailable when it cannot have its sockets.
        """
        async with self._one_at_a_time:
            namespace = self._namespace_to_serve()
            if namespace is None:
                await self._end()
                return
            if self._sockets is None:
                self._sockets = await self._called_for()
                if self._sockets is not None and Process.read(self.pid_file) is None:
                    await self.stop(seconds=STOP_SECONDS)  # `leave_running` has left it
            if self._sockets is None or self._sockets.namespace() != namespace:
                await self._end()
                self._sockets = await self._made()
            self.start()

    async def leave_running(self) -> None:
        """pyswarmd ends. Without its pid file the server is replaced by the next one, which may be of a new release."""
        async with self._one_at_a_time:
            await self.let_go()
            try:
                if self._sockets is not None and self._found() is None:
                    self._spawn()  # it has just ended, and nobody else would hold the sockets
            except OSError as error:
                log.error("containers have no name server", reason=error)
            self.pid_file.unlink(missing_ok=True)
            self._close()

    async def end(self) -> None:
        """End the server and leave nothing of it: the node has no containers any more."""
        async with self._one_at_a_time:
            self._paths.names_file.unlink(missing_ok=True)
            await self._end()

    def _is_hurried(self, status: int | None) -> bool:
        """Questions wait for it, and who was killed is not broken."""
        return status == -signal.SIGKILL

    @contextmanager
    def _standard_input(self) -> Iterator[int]:
        assert self._sockets is not None, "it is started only with them"
        own, theirs = socket.socketpair()
        with own, theirs:
            self._sockets.send(own)
            yield theirs.fileno()

    def _namespace_to_serve(self) -> int | None:
        """Return the inode of the overlay namespace. A boot leaves a plain file in its place, or nothing."""
        try:
            found = self._paths.overlay_namespace.stat()
        except FileNotFoundError:
            return None
        is_pinned = found.st_dev != self._paths.run.stat().st_dev
        return found.st_ino if is_pinned and self._paths.names_file.exists() else None

    async def _end(self) -> None:
        # Whoever runs has its door: most nodes are spared the search among all processes.
        if self.is_kept or self._paths.names_socket.exists() or self.pid_file.exists():
            await self.stop(seconds=STOP_SECONDS)
        self._close()
        self.pid_file.unlink(missing_ok=True)
        self._paths.names_socket.unlink(missing_ok=True)

    def _close(self) -> None:
        sockets, self._sockets = self._sockets, None
        if sockets is not None:
            sockets.close()

    async def _called_for(self) -> NamesSockets | None:
        """Return the sockets of the server that a pyswarmd before has started, None if none runs and answers."""
        with socket.socket(socket.AF_UNIX) as caller:
            caller.setblocking(False)
            try:
                caller.connect(str(self._paths.names_socket))
                async with asyncio.timeout(HAND_OVER_SECONDS):
                    await readable(caller.fileno())
                return NamesSockets.receive(caller)
            except OSError as error:
                log.debug("no name server hands over its sockets", reason=repr(error))
                return None

    async def _made(self) -> NamesSockets:
        command = [sys.executable, "-m", "pyswarm.worker.names.listen", str(self._paths.root)]
        own, theirs = socket.socketpair()
        with own, theirs:
            own.setblocking(False)
            try:
                done = await asyncio.to_thread(
                    lambda: subprocess.run(
                        command, stdin=theirs.fileno(), capture_output=True, cwd="/", timeout=LISTEN_SECONDS
                    )
                )
                if done.returncode == 0:
                    return NamesSockets.receive(own)
                reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            except (OSError, subprocess.TimeoutExpired) as error:
                reason = str(error)
        raise Unavailable(
            f"pyswarm-names cannot listen: {reason}",
            remedy=f"`nsenter --net={self._paths.overlay_namespace} ss -lntup` shows who has port 53 there.",
        )
