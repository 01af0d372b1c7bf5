"""A private runtime daemon for tests: start it, kill it, call it, and check that it leaves nothing behind."""

import asyncio
import math
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc.aio
from lib.runtime import runtime_process
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.kernel.cgroups import layout
from pyswarm.agent_runtime.kernel.cgroups.manager import Cgroups
from pyswarm.agent_runtime.kernel.process import start_ticks
from pyswarm.agent_runtime.pool.storage import PoolFile
from pyswarm.common import libc
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1.runtime_pb2_grpc import RuntimeStub
from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeDataStub

EITHER_EXECUTOR = [
    "python",
    "native",
]
"""Fixture parameters for tests that hold for both; `settings_of` turns one into a daemon's settings."""


def settings_of(name: str) -> str:
    return f"native-executor = {'true' if name == 'native' else 'false'}\n"


class RuntimeHost:
    """One root directory, one cgroup parent, and the daemon on them."""

    def __init__(
        self, layer: Path, *, prefix: tuple[str, ...] = (), python: Path | None = None, settings: str = ""
    ) -> None:
        """`prefix`: a command that runs the daemon's, such as `unshare` with its options; `python`: what runs it;
        `settings`: lines of its config.toml."""
        # Not pytest's directory: a unix socket's path has at most 107 characters.
        self.root = Path(tempfile.mkdtemp(prefix="pyswarm-rt-"))
        self.paths = NodePaths(self.root)
        self.layer = layer
        self.prefix = prefix
        self.python = python or Path(sys.executable)
        self.cgroup_parent = f"pyswarm-test-{os.getpid()}-{self.root.name}"
        self.cgroups = Cgroups(layout.detect(), self.cgroup_parent)
        self.paths.config_file.parent.mkdir(parents=True)
        self.paths.config_file.write_text(f'cgroup-parent = "{self.cgroup_parent}"\n{settings}')
        self.environment = {"GRPC_ENABLE_FORK_SUPPORT": "0"}
        """Variables of the next daemon. pyswarmd sets this one too, or programs could crash before their exec."""
        self.program = (runtime_process.__file__, str(self.root), str(layer))
        """What Python is given to be the next daemon."""
        self.daemon: subprocess.Popen[bytes] | None = None
        self._channel: grpc.aio.Channel | None = None
        self.stub: Any = None
        self.volume_data: Any = None

    async def start_daemon(self) -> None:
        self.paths.logs.mkdir(parents=True, exist_ok=True)
        with (self.paths.logs / "runtime.log").open("ab") as output:
            self.daemon = subprocess.Popen(  # noqa: ASYNC220 - kept across event loops
                [*self.prefix, str(self.python), *self.program],
                stderr=output,
                env={**os.environ, **self.environment},
                start_new_session=True,
            )
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not self.paths.runtime_socket.exists():
            if self.daemon.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the daemon did not start:\n{self.log()}")
            await asyncio.sleep(0.01)
        await self.connect()

    async def connect(self) -> None:
        if self._channel is not None:
            await self._channel.close()
        self._channel = open_unix_channel(self.paths.runtime_socket)
        # Channels to one address share connection attempts: one may have just failed, before the daemon was up.
        await self._channel.channel_ready()
        self.stub = RuntimeStub(self._channel)
        self.volume_data = VolumeDataStub(self._channel)

    async def kill_daemon(self, number: int = signal.SIGKILL) -> None:
        """Signal the daemon and wait for its end."""
        assert self.daemon is not None
        self.daemon.send_signal(number)
        await asyncio.to_thread(self.daemon.wait, TIMEOUT_SECONDS)
        self.paths.runtime_socket.unlink(missing_ok=True)

    def spawner_pid(self) -> int | None:
        """Return the pid of the living spawner of this root, if any."""
        scratch = str(self.paths.run / "runtime/scratch")
        found = [pid for pid, words in _command_lines() if words and words[-1] == scratch]
        # A process that waits in Python for its start has the same command line, and may have a lower pid: pids wrap
        # around.
        return min(found, key=lambda pid: start_ticks(pid) or math.inf, default=None)

    async def kill_spawner(self) -> None:
        pid = self.spawner_pid()
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        await self.gone(pid)

    async def gone(self, pid: int, *, reaped: bool = False) -> None:
        """Return when the process has ended; with `reaped`, when its exit status was collected, too."""
        try:
            pidfd = libc.pidfd_open(pid)
        except ProcessLookupError:
            return
        try:
            poll = select.poll()
            poll.register(pidfd, 0 if reaped else select.POLLIN)  # POLLHUP always counts: it was reaped
            ready = await asyncio.to_thread(poll.poll, TIMEOUT_SECONDS * 1000)
            assert ready, f"process {pid} lives on"
        finally:
            os.close(pidfd)

    def log(self) -> str:
        return (self.paths.logs / "runtime.log").read_text()

    # Containers

    async def create(self, name: str, *args: str, **config: Any) -> pb.Container:
        config.setdefault("image", "rootfs")
        request = pb.CreateContainerRequest(id=name, config=pb.ContainerConfig(args=args, **config))
        return await self.stub.CreateContainer(request)

    async def start(self, name: str, *args: str, **config: Any) -> pb.Container:
        """Create a container and start it."""
        await self.create(name, *args, **config)
        return await self.stub.StartContainer(pb.ContainerId(id=name))

    async def create_standalone(self, container_id: str, /, *args: str, **config: Any) -> pb.Container:
        """Create a container as the worker does for standalone containers."""
        wanted = pb.ContainerConfig(args=args, restartable=True, keeps_volumes=True, **{"image": "rootfs", **config})
        return await self.stub.CreateContainer(pb.CreateContainerRequest(id=container_id, config=wanted))

    async def start_in(self, name: str, **network: Any) -> pb.Container:
        return await self.stub.StartContainerIn(pb.StartContainerInRequest(id=name, **network), timeout=TIMEOUT_SECONDS)

    async def live(self, name: str, **network: Any) -> pb.Container:
        """Start a restartable container; return it when it has stopped."""
        await self.start_in(name, **network)
        return await self.wait(name)

    async def wait(self, name: str) -> pb.Container:
        return await self.stub.WaitContainer(pb.ContainerId(id=name), timeout=TIMEOUT_SECONDS)

    async def get(self, name: str) -> pb.Container:
        return await self.stub.GetContainer(pb.ContainerId(id=name))

    async def stop(self, name: str, grace_seconds: float = 10.0) -> pb.Container:
        return await self.stub.StopContainer(
            pb.StopContainerRequest(id=name, grace_seconds=grace_seconds), timeout=grace_seconds + TIMEOUT_SECONDS
        )

    async def kill(self, name: str, number: str = "KILL") -> None:
        await self.stub.KillContainer(pb.KillContainerRequest(id=name, signal=number))

    async def remove(self, name: str, *, force: bool = False) -> None:
        await self.stub.RemoveContainer(pb.RemoveContainerRequest(id=name, force=force), timeout=TIMEOUT_SECONDS)

    async def records(self, name: str, *, tail: int = -1, follow: bool = False, since: float = 0) -> list[pb.LogRecord]:
        request = pb.ReadLogsRequest(id=name, tail=tail, follow=follow, since=since)
        return [record async for record in self.stub.ReadLogs(request)]

    async def lines(self, name: str) -> list[str]:
        return [record.data.decode() for record in await self.records(name)]

    async def hear(self, since: float, last: str) -> list[pb.ContainerEvent]:
        """Return the events from time `since` up to the first one named `last`."""
        call = self.stub.WatchEvents(pb.WatchEventsRequest(since=since))
        heard = []
        async with asyncio.timeout(TIMEOUT_SECONDS):
            async for event in call:
                heard.append(event)
                if event.action == last:
                    break
        call.cancel()
        return heard

    async def follow_until(self, name: str, text: str) -> list[str]:
        """Read the log as it grows until a line is `text`."""
        seen: list[str] = []
        async with asyncio.timeout(TIMEOUT_SECONDS):
            async for record in self.stub.ReadLogs(pb.ReadLogsRequest(id=name, tail=-1, follow=True)):
                seen.append(record.data.decode())
                if seen[-1] == text:
                    break
        return seen

    async def run(self, name: str, *args: str, **config: Any) -> tuple[int, list[str]]:
        """Run a container to its end and remove it; return exit code and output."""
        await self.start(name, *args, **config)
        ended = await self.wait(name)
        lines = await self.lines(name)
        await self.remove(name)
        return ended.exit_code, lines

    async def run_auto_removed(self, name: str, *args: str, **config: Any) -> pb.Container:
        """Take a container through the lifecycle of `run --rm`, whose files are erased in the background."""
        await self.create_standalone(name, *args, volatile=True, **config)
        await self.start_in(name)
        ended = await self.wait(name)
        await self.remove(name)
        return ended

    async def shell(self, script: str, **config: Any) -> tuple[int, list[str]]:
        return await self.run("shell", "sh", "-c", script, **config)

    # The command line

    @property
    def pyswarm(self) -> tuple[str, ...]:
        """The words with which a command of this node begins."""
        return str(Path(sys.executable).with_name("pyswarm")), "--root", str(self.root)

    async def command(self, *words: str, data: bytes = b"") -> tuple[int, bytes, bytes]:
        """Run `pyswarm container WORDS…`; return its exit status, output and errors."""
        whole = (*self.pyswarm, "container", *words)
        done = await asyncio.to_thread(
            subprocess.run, whole, input=data, capture_output=True, timeout=TIMEOUT_SECONDS, check=False
        )
        return done.returncode, done.stdout, done.stderr

    # The end

    async def clear(self) -> list[str]:
        """Remove every container; return what is left of them all the same: mounts, directories, cgroups."""
        listed = (await self.stub.ListContainers(pb.ListContainersRequest())).containers
        await asyncio.gather(*(self.remove(container.id, force=True) for container in listed))
        mounted = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if str(self.root) in line]
        mounted = [line for line in mounted if f" {PoolFile(self.paths.runtime).root} " not in line]
        folder = self.paths.runtime / "containers"
        await self.erased()
        return [*mounted, *map(str, folder.iterdir()), *sorted(self.cgroups.names())]

    async def erased(self) -> None:
        """Return when everything is erased that removed containers, or those of a killed daemon, left on disk."""
        folder = self.paths.runtime / "containers"
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while any(folder.glob(".*")):  # noqa: ASYNC110
                await asyncio.sleep(0.005)

    async def close(self) -> None:
        """Remove every container, stop everything, and fail if anything of this host is left."""
        left = []
        if self.daemon is not None and self.daemon.poll() is None:
            left = await self.clear()
        if self._channel is not None:
            await self._channel.close()
        if self.daemon is not None and self.daemon.poll() is None:
            # `unshare` itself does not listen to SIGTERM.
            await self.kill_daemon(signal.SIGKILL if self.prefix[:1] == ("unshare",) else signal.SIGTERM)
        if (spawner := self.spawner_pid()) is not None:
            await self.gone(spawner)  # without containers and daemon it ends by itself
        left += [" ".join(words) for _, words in _command_lines() if any(str(self.root) in word for word in words)]
        for top in self.cgroups.layout.hierarchies:
            for path in sorted((top / self.cgroup_parent).rglob("*"), reverse=True):
                if path.is_dir():
                    path.rmdir()
            (top / self.cgroup_parent).rmdir()
        PoolFile(self.paths.runtime).unmount()
        shutil.rmtree(self.root)
        assert not left, left


def _command_lines() -> list[tuple[int, list[str]]]:
    found = []
    for folder in Path("/proc").glob("[0-9]*"):
        try:
            words = (folder / "cmdline").read_bytes().decode(errors="replace").split("\0")[:-1]
        except (FileNotFoundError, ProcessLookupError):
            continue
        found.append((int(folder.name), words))
    return found


@asynccontextmanager
async def runtime_host(
    layer: Path, *, prefix: tuple[str, ...] = (), python: Path | None = None, settings: str = ""
) -> AsyncIterator[RuntimeHost]:
    host = RuntimeHost(layer, prefix=prefix, python=python, settings=settings)
    try:
        await host.start_daemon()
        yield host
    finally:
        await host.close()
