"""Supervise `pyswarm-engine`: socket-activated by the first connection, with listeners that outlive it.

A container that has the socket bind-mounted needs that same inode forever. While there is such a container, the API
server does not exit when idle, and keeps running when pyswarmd stops. The next pyswarmd takes over its sockets and
replaces it.
"""

import asyncio
import fcntl
import json
import os
import socket
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

from pyswarm.common import libc
from pyswarm.common.daemon import engine_sockets
from pyswarm.common.daemon.engine_sockets import HANDOVER, TCP, UNIX, EngineSettings
from pyswarm.common.daemon.socket_access import copy_group_access
from pyswarm.common.interpreter import daemon_command
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor import listeners
from pyswarm.worker.supervisor.daemons import Daemon, daemon_environment
from pyswarm.worker.supervisor.one_shots import one_shot_runner
from pyswarm.worker.supervisor.processes import Process

log = get_logger(__name__)

HANDOVER_SECONDS = 10.0
STOP_SECONDS = 2.0

_DEFAULT_SOCKET = Path("/run/docker.sock")


class EngineDaemon(Daemon):
    restarts_at_once_if_killed = True

    def __init__(self, paths: NodePaths) -> None:
        super().__init__("pyswarm-engine", paths)
        self.problems: list[str] = []
        """Settings that could not be applied."""
        self.links_default_socket = True
        """Whether /run/docker.sock may be made a link to this API while nothing else is there."""
        self._sockets: dict[str, socket.socket] = {}
        self._settings: EngineSettings | None = None
        self._starts_eagerly = False
        """Whether the next process is started without waiting for a client."""
        self._lock = asyncio.Lock()

    @property
    def addresses(self) -> list[str]:
        """The listen addresses, in `DOCKER_HOST` form."""
        addresses = [f"unix://{self._paths.docker_socket}"] if UNIX in self._sockets else []
        return [*addresses, f"tcp://{self._settings.listen}"] if TCP in self._sockets and self._settings else addresses

    async def reload(self) -> None:
        """Listen as `config.toml` now specifies. Failures are recorded in `problems`, and the node continues."""
        async with self._lock:
            try:
                desired = await self._read_settings()
                if not self.is_supervised or desired != self._settings:
                    self.problems = []
                    await self._listen(desired)
            except (SwarmError, OSError) as error:
                self._record_problem(error)

    async def restore_sockets(self) -> None:
        """Listen again, with a new API server, if a socket file was deleted."""
        if self._lock.locked() or not self.is_supervised or self._settings is None:
            return
        if not (self._paths.docker_socket.is_socket() and self._paths.engine_handover_socket.is_socket()):
            log.warning("a socket file of Docker's API was deleted; listening again", socket=self._paths.docker_socket)
            async with self._lock:
                await self.stop(seconds=STOP_SECONDS)
                self.problems = []
                try:
                    await self._listen(self._settings)
                except (SwarmError, OSError) as error:
                    self._record_problem(error)

    async def leave_running(self) -> None:
        """Called when pyswarmd stops. Removes the pid file, so that the next pyswarmd replaces the API server."""
        async with self._lock:
            await self.stop_supervising()
            if not self._sockets:
                return
            if not engine_sockets.is_mounted(self._paths.docker_socket):
                await self._end()
                return
            try:
                if self._find_process() is None:
                    self._spawn()  # no other process would hold the sockets
            except OSError as error:
                log.error(
                    "failed to start the Docker API server; containers will lose their Docker API socket", reason=error
                )
            self.pid_file.unlink(missing_ok=True)
            self._close(*self._sockets)

    async def end(self) -> None:
        """Stop the API server and remove its sockets and pid file."""
        async with self._lock:
            await self._end()

    async def _read_settings(self) -> EngineSettings:
        if not self._paths.config_file.exists():
            return EngineSettings()
        return EngineSettings.of(await one_shot_runner(self._paths)("pyswarm.worker.supervisor.engine_settings", {}))

    async def _listen(self, desired: EngineSettings) -> None:
        if not desired.enabled:
            await self._end()
            return
        if not self._sockets:
            handover = self._paths.engine_handover_socket
            if received := await self._receive_handover(handover, engine_sockets.take_over, seconds=HANDOVER_SECONDS):
                self._sockets, self._settings = received
        if desired != self._settings or Process.read(self.pid_file) is None or not self._sockets:
            self._starts_eagerly = await self._stop_if_running() and bool(self._sockets)
        if self._settings is None or desired.listen != self._settings.listen:
            self._close(TCP)
        self._settings = desired
        path = self._paths.docker_socket
        for name, socket_path in ((HANDOVER, self._paths.engine_handover_socket), (UNIX, path)):
            if name not in self._sockets or not socket_path.is_socket():
                await self._stop_if_running()
                self._close(name)
                self._sockets[name] = listeners.unix_listener(socket_path)
        try:
            listeners.grant_group_access(path, desired.group)
        except SwarmError as error:
            self._record_problem(error)
        self._update_cli_sockets()
        try:
            if desired.listen and TCP not in self._sockets:
                self._sockets[TCP] = listeners.tcp_listener(desired.listen)
                await self._stop_if_running()
        except SwarmError as error:
            self._record_problem(error)
        self.start()
        if self._paths.root == Path("/") and self.links_default_socket:
            listeners.link(_DEFAULT_SOCKET, path)

    async def _stop_if_running(self) -> bool:
        await self.stop_supervising()
        # A running API server always has a handover socket, so most nodes skip the scan of all processes.
        is_running = self._paths.engine_handover_socket.exists() and self._find_process() is not None
        if is_running:
            await self.stop(seconds=STOP_SECONDS)
        return is_running

    async def _end(self) -> None:
        await self._stop_if_running()
        self._close(*self._sockets)
        for file in (self.pid_file, self._paths.engine_handover_socket, self._paths.docker_socket):
            file.unlink(missing_ok=True)
        self._update_cli_sockets()
        if self._paths.root == Path("/"):
            listeners.unlink(_DEFAULT_SOCKET, self._paths.docker_socket)

    def _update_cli_sockets(self) -> None:
        """Grant or revoke the group's access to the daemons that are already listening, including adopted ones."""
        paths = self._paths
        for path in (paths.runtime_socket, paths.worker_socket, paths.manager_socket, paths.supervisor_socket):
            try:
                copy_group_access(path, source=paths.docker_socket)
            except OSError as error:
                self._record_problem(error)

    def _close(self, *names: str) -> None:
        for name in names:
            if name in self._sockets:
                self._sockets.pop(name).close()

    def _record_problem(self, error: Exception) -> None:
        log.error("failed to apply the Docker API settings", reason=str(error))
        self.problems.append(str(error).replace("\n", ". "))

    async def _run_once(self) -> int | None:
        """Ignore idle exits. After any other exit, restart at once, so that a second process holds the sockets."""
        self.process = Process.read(self.pid_file)
        while True:
            self.has_ended.clear()
            self.is_adopted = self.process is not None
            if self.process is None:
                if not self._starts_eagerly:
                    await self._wait_for_connection()
                self.process = self._spawn()
            status = await self._exit_status(self.process)
            self.process, self._starts_eagerly = None, status not in (0, None)
            if self._starts_eagerly:
                return status

    async def _wait_for_connection(self) -> None:
        has_client, loop = asyncio.Event(), asyncio.get_running_loop()
        with ExitStack() as stack:
            for name in self._sockets.keys() - {HANDOVER}:
                loop.add_reader(self._sockets[name], has_client.set)
                stack.callback(loop.remove_reader, self._sockets[name])
            await has_client.wait()

    def _spawn(self) -> Process:
        """Uses posix_spawn, because `subprocess` cannot renumber file descriptors."""
        assert self._settings is not None, "the settings are read before the Docker API server starts"
        self._paths.logs.mkdir(parents=True, exist_ok=True)
        actions: list[tuple[int | str, ...]] = [
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, str(self.log_file), os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ]
        variables = {
            "LISTEN_FDS": str(len(self._sockets)),
            "LISTEN_FDNAMES": ":".join(self._sockets),
            # The server only proxies bytes, so it retains less memory than others. asyncio's 256 KiB reads still fit.
            "MALLOC_MMAP_THRESHOLD_": str(320 << 10),
            "MALLOC_TRIM_THRESHOLD_": str(1 << 20),
            engine_sockets.SETTINGS_VARIABLE: json.dumps(asdict(self._settings)),
        }
        environment = {name: value for name, value in daemon_environment().items() if name != "LISTEN_PID"} | variables
        with ExitStack() as stack:
            for number, sock in enumerate(self._sockets.values(), engine_sockets.FIRST_DESCRIPTOR):
                # Duplicate above the target range, so that no dup2 overwrites another source.
                copy = fcntl.fcntl(sock, fcntl.F_DUPFD_CLOEXEC, engine_sockets.FIRST_DESCRIPTOR + len(self._sockets))
                stack.callback(os.close, copy)
                actions.append((os.POSIX_SPAWN_DUP2, copy, number))
            command = daemon_command(*self._arguments)
            pid = libc.spawn_in_new_session(command[0], command, environment, file_actions=actions)
        return self._record_child(pid)
