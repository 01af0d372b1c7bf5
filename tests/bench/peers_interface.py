"""What each orchestrator implements for peers.py, and the workload that all of them get.

peers.py runs each side in a process of its own, in new PID, mount and network namespaces with only loopback. A side may
therefore use any port of 127.0.0.0/8, and need not stop what it starts: all its processes end with the namespace.
"""

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import ClassVar

from lib.util.conda_forge import install_packages

PROGRAMS = Path(__file__).parents[2] / "build/bench-peers"
"""The packages of a side are installed in `PROGRAMS / name`."""

SERVERS = 3
NODE_CPUS = 8
NODE_MEMORY_MIB = 32 * 1024
REPLICA_MILLICPUS = 50
REPLICA_MEMORY_MIB = 64
SLEEP = ("/bin/busybox", "sleep", "3600")
POLL_SECONDS = 0.02
"""The pause between two requests for a count, where an API cannot stream it."""


class ControlPlane(ABC):
    """`SERVERS` servers with a durable log on disk, and TLS between them and to their clients."""

    name: ClassVar[str]
    packages: ClassVar[tuple[str, ...]] = ()
    """From conda-forge, each as NAME=VERSION."""
    has_memory_figure: ClassVar[bool] = True

    def __init__(self, directory: Path) -> None:
        """`directory` is empty and on disk. The ends of its `*.log` files are printed when the side fails."""
        self.directory = directory

    @classmethod
    def install(cls) -> bool:
        """Install the side's programs, and return whether they are there. Called outside the namespaces."""
        return install_packages(PROGRAMS / cls.name, cls.packages)

    @abstractmethod
    async def start(self) -> None:
        """Start the servers, and return when they accept work."""

    @abstractmethod
    async def add_nodes(self, count: int) -> None:
        """Return when `count` simulated nodes are ready. They send heartbeats, and neither start nor report tasks."""

    @abstractmethod
    async def place(self, name: str, replicas: int) -> None:
        """Submit one service, and return when the API shows a node for each replica. Cancelled at the deadline."""

    async def verify(self, name: str, replicas: int) -> None:  # noqa: B027
        """Check the placement, untimed. Needed only if `place` infers it from events."""

    @abstractmethod
    def pids(self) -> list[int]:
        """Return the processes of the control plane, without the simulated nodes."""


class RealCluster(ABC):
    """One server, and workers that run `SLEEP` in isolation. Workers are named `w1`, `w2` and so on."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    @abstractmethod
    async def start(self, workers: int) -> None:
        """Return when all workers are ready."""

    @abstractmethod
    async def run(self, name: str, replicas: int) -> None:
        """Submit one service, and return when the API shows that all its replicas run."""

    @abstractmethod
    async def remove(self, name: str) -> None:
        """Remove a service, and return when its processes have ended."""

    @abstractmethod
    async def running_tasks(self, name: str) -> dict[str, str]:
        """Return the worker of each running task of a service, by task id."""

    @abstractmethod
    def signal_agent(self, worker: str, signal_name: str) -> None:
        """Send a signal, such as STOP, to the process that sends the worker's heartbeats."""

    @abstractmethod
    def power_off(self, worker: str) -> None:
        """Kill all processes of a worker at once."""

    @abstractmethod
    async def power_on(self, worker: str) -> None:
        """Return when the worker is ready again."""


def directory_prefix() -> str:
    """A measurement runs in a PID namespace, and takes the pid for its resources' names from its directory's name."""
    return f"peers-{os.getpid()}-"


def lab_name(directory: Path) -> str:
    return f"p{int(directory.name.split('-')[1]):x}"


def nomad_cgroup(directory: Path) -> str:
    return f"pyswarm-{directory.name}"


async def poll_until(condition: Callable[[], Awaitable[bool]]) -> None:
    while not await condition():  # noqa: ASYNC110
        await asyncio.sleep(POLL_SECONDS)
