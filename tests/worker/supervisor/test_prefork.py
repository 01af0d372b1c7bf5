"""A daemon that is forked from preloaded modules behaves like one that is started with an exec."""

import json
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from lib.util.timeouts import eventually

from pyswarm.common.pki.unlock_key import LOCKED_EXIT_STATUS
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor import daemons, node_daemons, prefork
from pyswarm.worker.supervisor.daemons import Daemon
from pyswarm.worker.supervisor.node_daemons import NodeDaemons

pytestmark = pytest.mark.long

DAEMON = f"""
import json, os, random, signal, sys
from pathlib import Path
state = {{
    "is_preloaded": "uvloop" in sys.modules,
    "has_cryptography": "cryptography" in sys.modules,
    "imports_from_directory": os.getcwd() in sys.path,
    "random": random.random(),
    "process": {{
        "command": Path("/proc/self/cmdline").read_text(),
        "arguments": sys.argv,
        "stdin": sys.stdin.read(),
        "descriptors": os.listdir("/proc/self/fd"),
        "parent": os.getppid(),
        "signals": [line for line in open("/proc/self/status") if line.startswith(("SigBlk", "SigIgn", "SigCgt"))],
        "leads_session": os.getsid(0) == os.getpid(),
        "directory": os.getcwd(),
    }},
}}
print(json.dumps(state))
signal.signal(signal.SIGUSR1, lambda *_: sys.exit({LOCKED_EXIT_STATUS}))
print("ready")
signal.pause()
"""


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[NodeDaemons]:
    """Its daemons log their state."""
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    node = NodeDaemons(NodePaths(tmp_path))
    for daemon in (node.runtime, node.worker, node.manager):
        monkeypatch.setitem(daemons.MODULES, daemon.name, f"logs_its_state_{daemon.name.removeprefix('pyswarm-')}")
        (tmp_path / f"{daemons.MODULES[daemon.name]}.py").write_text(DAEMON)
    yield node
    await node.stop()


async def logged_state(daemon: Daemon, *, start: int = 1) -> dict[str, Any]:
    daemon.start()
    await eventually(lambda: daemon.log_tail(10).count("ready") == start)
    return json.loads(daemon.log_tail(2).splitlines()[0])


async def test_a_forked_daemon_differs_from_its_successor_only_in_its_modules(node: NodeDaemons):
    await node.preload()
    node.manager.unlock_keys = ("key",)
    manager, runtime, worker = [await logged_state(daemon) for daemon in (node.manager, node.runtime, node.worker)]
    assert [(state["is_preloaded"], state["has_cryptography"]) for state in (manager, runtime, worker)] == [
        (True, True), (True, False), (True, True)
    ]  # fmt: skip
    assert runtime["random"] != worker["random"]
    assert (manager["process"]["stdin"], worker["process"]["stdin"]) == ("key", "")

    for daemon, forked in ((node.manager, manager), (node.worker, worker)):
        daemon.send_signal(signal.SIGKILL)
        successor = await logged_state(daemon, start=2)
        assert not successor["is_preloaded"]
        assert successor["process"] == forked["process"]
        assert (forked["imports_from_directory"], successor["imports_from_directory"]) == (False, False)


async def test_a_daemon_has_the_arguments_by_which_earlier_releases_adopt_it(node: NodeDaemons, tmp_path: Path):
    command = (await logged_state(node.worker))["process"]["command"]
    assert command.split("\0")[1:-1] == ["-m", daemons.MODULES["pyswarm-worker"], "--root", str(tmp_path)]


async def test_a_forked_daemon_is_adopted_without_a_pid_file_and_reports_its_status(node: NodeDaemons, tmp_path: Path):
    await node.preload()
    for daemon in (node.manager, node.worker):
        await logged_state(daemon)
        daemon.pid_file.unlink()
    next_node = NodeDaemons(NodePaths(tmp_path))
    await next_node.preload()
    assert (next_node.worker.is_running, next_node.runtime.preforked) == (True, None)

    node.manager.send_signal(signal.SIGUSR1)
    await eventually(node.manager.locked.is_set)


async def test_a_preforked_process_that_has_died_is_replaced_by_an_exec(node: NodeDaemons):
    await node.preload()
    dead = node.worker.preforked.process
    dead.signal(signal.SIGKILL)
    assert await dead.exits_within(10)
    assert ((await logged_state(node.worker))["is_preloaded"], node.worker.restarts) == (False, 0)
    assert dead.is_replaced


async def test_a_preforked_process_ends_with_pyswarmd_or_when_it_is_not_needed(
    node: NodeDaemons, monkeypatch: pytest.MonkeyPatch
):
    await node.preload()
    orphaned, stopped, expired = node.runtime.preforked, node.worker.preforked, node.manager.preforked
    orphaned.connection.close()
    assert await orphaned.process.exits_within(10)
    await node.worker.stop()
    assert stopped.process.is_replaced
    monkeypatch.setattr(node_daemons, "PREFORKED_MANAGER_SECONDS", 0)
    await node.expire_preforked_manager()
    assert expired.process.is_replaced
    orphaned.process.reap()


@pytest.mark.parametrize("program", ["raise ImportError", "import signal; signal.pause()"], ids=["fails", "hangs"])
async def test_daemons_start_without_the_preloader(
    node: NodeDaemons, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: str
):
    (tmp_path / "broken.py").write_text(program)
    monkeypatch.setattr(prefork, "PRELOADER", "broken")
    monkeypatch.setattr(prefork, "PRELOAD_SECONDS", 0.3)
    await node.preload()
    assert not (await logged_state(node.worker))["is_preloaded"]


def test_preloading_starts_no_thread_and_loads_nothing_that_the_worker_does_not_need():
    def modules_after(statement: str) -> set[str]:
        script = f"import os, sys; {statement}; print(len(os.listdir('/proc/self/task')), *sys.modules)"
        threads, *modules = subprocess.check_output([sys.executable, "-c", script], text=True).split()
        assert threads == "1"
        return {module for module in modules if not module.startswith("pyswarm.worker.supervisor")}

    preloaded = modules_after(
        "from pyswarm.worker.supervisor.preloader import STAGES; "
        "[__import__(module) for modules, _ in STAGES for module in modules]"
    )
    needed = modules_after("import runpy, pyswarm.worker.main, pyswarm.worker.member")
    assert "grpc" in preloaded
    assert preloaded - needed == set()
