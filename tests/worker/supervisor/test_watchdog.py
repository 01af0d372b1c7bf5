"""Real processes that hang are reported and replaced. The tests drive the checks with a clock of their own."""

import asyncio
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.deploy.lab.cgroups import remove_cgroup_tree
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor import daemons, hang_detection
from pyswarm.worker.supervisor.daemons import Daemon
from pyswarm.worker.supervisor.processes import Process
from pyswarm.worker.supervisor.watchdog import DaemonMonitor, SpawnerMonitor

pytestmark = pytest.mark.long

TESTS = Path(__file__).parents[2]


class Node:
    """One faulty daemon and its monitor."""

    def __init__(self, root: Path) -> None:
        self.paths = NodePaths(root)
        self.daemon = Daemon("pyswarm-runtime", self.paths)
        self.monitor = DaemonMonitor(self.daemon, self.paths.runtime_socket, must_listen=True)
        self.now = 0.0

    async def start(self, fault: str = "", *, until_logged: str = "serving") -> Process:
        (self.paths.root / "fault").write_text(fault)
        self.daemon.start()
        await self.until_logged(until_logged)
        assert self.daemon.process is not None
        return self.daemon.process

    async def until_logged(self, text: str, times: int = 1) -> None:
        await eventually(lambda: self.daemon.log_tail(100).splitlines().count(text) >= times)

    async def check_until(self, holds: Callable[[], bool]) -> None:
        """Let a second pass before each check. A repair that a check begins runs to its end without further checks."""

        def check() -> bool:
            if holds() or len(asyncio.all_tasks()) > tasks:
                return True
            self.now += 1
            self.monitor.check(self.now, repairs)
            return False

        while not holds():
            async with asyncio.TaskGroup() as repairs:
                tasks = len(asyncio.all_tasks())
                await eventually(check)

    async def check_for(self, seconds: int) -> None:
        end = self.now + seconds
        await self.check_until(lambda: self.now >= end)

    async def until_replaced(self, process: Process, *, serving: int = 2) -> str:
        """Return the problem that was reported until the replacement responded."""
        await self.check_until(lambda: not process.is_running)
        problem = self.monitor.problem
        await self.until_logged("serving", serving)
        await self.check_until(lambda: not self.monitor.problem)
        assert self.daemon.process not in (None, process)
        return problem


@pytest.fixture
async def node(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setenv("PYTHONPATH", str(TESTS))
    monkeypatch.setitem(daemons.MODULES, "pyswarm-runtime", "lib.stub_daemons.faulty_daemon")
    node = Node(tmp_path_factory.mktemp("n"))
    node.paths.run.mkdir(parents=True)
    yield node
    await node.daemon.stop(signal.SIGKILL)


@pytest.fixture(params=["freezer", "unified"])
def freeze(request: pytest.FixtureRequest) -> Iterator[Callable[[int], None]]:
    """Moves a process into a frozen cgroup, of cgroup v1 and of v2."""
    root = Path("/sys/fs/cgroup")
    mount = root if request.param == "unified" and (root / "cgroup.controllers").exists() else root / request.param
    if not (mount / "cgroup.procs").exists():
        pytest.skip(f"the kernel lacks a {request.param} hierarchy")
    cgroup = mount / f"pyswarm-test-frozen-{os.getpid()}"
    cgroup.mkdir()
    file, value = ("freezer.state", "FROZEN") if request.param == "freezer" else ("cgroup.freeze", "1")
    (cgroup / file).write_text(value)
    yield lambda pid: (cgroup / "cgroup.procs").write_text(str(pid))
    remove_cgroup_tree(cgroup.name)


async def test_a_healthy_daemon_is_left_alone(node: Node):
    process = await node.start()
    await node.check_for(60)
    assert (node.daemon.process, node.daemon.restarts) == (process, 0)


async def test_a_stopped_daemon_is_replaced(node: Node):
    process = await node.start()
    process.signal(signal.SIGSTOP)
    assert await node.until_replaced(process) == "pyswarm-runtime is stopped by a signal or a debugger"


async def test_a_deadlocked_daemon_is_replaced_and_its_stack_is_logged(node: Node):
    process = await node.start()
    process.signal(signal.SIGUSR1)
    await node.until_logged("deadlocked")
    assert await node.until_replaced(process) == "pyswarm-runtime is blocked"
    assert "in deadlock" in node.daemon.log_tail(100)


async def test_a_spinning_daemon_is_replaced(node: Node, monkeypatch: pytest.MonkeyPatch):
    process = await node.start()
    monkeypatch.setattr(hang_detection, "SPINNING_CPU_SECONDS", 0.1)
    monkeypatch.setattr(hang_detection, "SPINNING_CPU_SECONDS_PER_GIB", 0)
    process.signal(signal.SIGUSR2)
    await node.until_logged("spinning")
    assert await node.until_replaced(process) == "pyswarm-runtime uses the CPU without returning to its event loop"


async def test_a_daemon_that_deadlocks_before_its_loop_runs_is_replaced(node: Node):
    process = await node.start("deadlock-in-import", until_logged="deadlocked")
    assert await node.until_replaced(process, serving=1) == "pyswarm-runtime is blocked"


async def test_a_daemon_that_never_opens_its_socket_is_replaced(node: Node):
    process = await node.start("no-socket")
    assert await node.until_replaced(process) == "pyswarm-runtime has not opened its socket"


async def test_a_daemon_whose_socket_was_deleted_is_replaced(node: Node):
    process = await node.start()
    await node.check_for(1)
    node.paths.runtime_socket.unlink()
    assert await node.until_replaced(process) == "pyswarm-runtime has lost its socket file"
    assert node.paths.runtime_socket.is_socket()


@pytest.mark.kernel
async def test_a_frozen_daemon_is_replaced(freeze: Callable[[int], None], node: Node):
    process = await node.start()
    freeze(process.pid)
    assert await node.until_replaced(process) == "pyswarm-runtime is in a frozen cgroup"


@pytest.mark.kernel
async def test_a_worker_that_is_stopped_and_frozen_is_resumed_instead(freeze: Callable[[int], None], node: Node):
    node.monitor = DaemonMonitor(node.daemon, node.paths.runtime_socket, auto_resume=True)
    process = await node.start()
    process.signal(signal.SIGSTOP)
    freeze(process.pid)
    await node.check_for(60)
    assert node.daemon.process == process
    assert "frozen" not in Path(f"/proc/{process.pid}/cgroup").read_text()


async def test_a_daemon_that_cannot_start_is_reported_with_its_error_until_it_has_started(node: Node):
    (node.paths.root / "fault").write_text("crash")
    node.daemon.start()
    await node.daemon.crash_looping.wait()
    assert node.monitor.problem == "pyswarm-runtime cannot start: RuntimeError: the store is corrupt"
    (node.paths.root / "fault").unlink()
    await node.until_logged("serving")
    await node.check_until(lambda: not node.monitor.problem)


async def test_a_daemon_that_cannot_be_killed_is_reported_and_abandoned(node: Node, monkeypatch: pytest.MonkeyPatch):
    process = await node.start()
    process.signal(signal.SIGSTOP)
    monkeypatch.setattr(daemons, "KILL_SECONDS", 0.01)
    with monkeypatch.context() as patch:
        patch.setattr(Process, "signal", lambda *_: None)
        await node.check_until(lambda: node.daemon.unkillable is not None)
    assert f"(pid {process.pid}) is blocked in the kernel" in node.monitor.problem
    await node.until_logged("serving", 2)
    await node.check_until(lambda: not node.monitor.problem)

    process.signal(signal.SIGKILL)
    await eventually(lambda: node.daemon.unkillable is None)
    assert process.is_replaced


@pytest.fixture
def spawner(node: Node) -> Iterator[subprocess.Popen[bytes]]:
    """A process that looks like a spawner, and is blocked outside its event loop."""
    folder = node.paths.run / "runtime"
    folder.mkdir()
    (folder / "spawner.sock").touch()
    program = "import signal; print(flush=True); signal.pause()"
    with subprocess.Popen([sys.executable, "-I", "-c", program, folder / "scratch"], stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield process
        process.kill()


async def test_a_blocked_spawner_is_killed_unless_it_may_be_waiting_for_the_runtime(
    spawner: subprocess.Popen[bytes], node: Node
):
    monitor, clock = SpawnerMonitor(node.paths), itertools.count().__next__
    runtime = await node.start()
    await node.check_for(1)
    runtime.signal(signal.SIGSTOP)
    await node.check_until(lambda: bool(node.monitor.problem))
    for _ in range(60):
        await monitor.check(clock, runtime=node.monitor)
    assert (spawner.poll(), monitor.problem) == (None, "")

    await node.until_replaced(runtime)
    await node.check_until(lambda: not node.monitor.is_silent)
    problems = set()
    for _ in range(60):
        await monitor.check(clock, runtime=node.monitor)
        problems.add(monitor.problem)
    assert "pyswarm-runtime's spawner is blocked" in problems
    assert spawner.wait(TIMEOUT_SECONDS) == -signal.SIGKILL
    await monitor.check(clock, runtime=node.monitor)
    assert monitor.problem == ""
