"""A daemon is kept running whatever happens to it, or to those who start it."""

import traceback
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.util.timeouts import eventually

from pyswarm.proto.errors import Unavailable
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor import daemons
from pyswarm.worker.supervisor.daemons import Daemon
from pyswarm.worker.supervisor.node_daemons import NodeDaemons
from pyswarm.worker.supervisor.processes import Process

TESTS = Path(__file__).parents[2]


@pytest.fixture
async def daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Daemon]:
    monkeypatch.setenv("PYTHONPATH", str(TESTS))
    monkeypatch.setitem(daemons.MODULES, "pyswarm-worker", "lib.stub_daemons.silent_daemon")
    paths = NodePaths(tmp_path)
    paths.run.mkdir(parents=True)
    made = Daemon("pyswarm-worker", paths)
    yield made
    await made.stop()


async def until_running(daemon: Daemon) -> Process:
    await eventually(lambda: daemon.process is not None)
    assert daemon.process is not None
    return daemon.process


async def test_a_failed_spawn_is_retried(daemon: Daemon, monkeypatch: pytest.MonkeyPatch):
    spawn, refusals = daemons.subprocess.Popen, [BlockingIOError("no process more"), OSError("no memory")]

    def popen(*args, **options):
        if refusals:
            raise refusals.pop()
        return spawn(*args, **options)

    monkeypatch.setattr(daemons.subprocess, "Popen", popen)
    daemon.start()
    assert (await until_running(daemon)).is_running


async def test_a_process_whose_pid_file_cannot_be_written_is_killed(daemon: Daemon, monkeypatch: pytest.MonkeyPatch):
    write, unrecorded = Process.write, []

    def refuse_once(process: Process, path: Path) -> None:
        if not unrecorded:
            unrecorded.append(process)
            raise OSError("no space left")
        write(process, path)

    monkeypatch.setattr(Process, "write", refuse_once)
    daemon.start()
    running = await until_running(daemon)
    assert Process.read(daemon.pid_file) == running
    assert not unrecorded[0].is_running


async def test_a_process_that_was_started_just_before_pyswarmd_was_killed_is_adopted(daemon: Daemon):
    daemon.start()
    running = await until_running(daemon)
    await daemon.stop_supervising()
    # pyswarmd was killed before it could write this file.
    daemon.pid_file.unlink()
    daemon.process = None
    daemon.start()
    assert await until_running(daemon) == running
    assert Process.read(daemon.pid_file) == running
    daemon.pid_file.unlink()
    await daemon.stop_supervising()
    daemon.process = None
    await daemon.stop()
    assert not running.is_running


@pytest.mark.long
async def test_waiting_for_a_crash_looping_daemon_fails_early_with_its_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setitem(daemons.MODULES, "pyswarm-manager", "lib.no_such_daemon")
    node = NodeDaemons(NodePaths(tmp_path))
    (tmp_path / "run/pyswarm").mkdir(parents=True)

    async def report(text: str) -> None: ...

    node.manager.start()
    with pytest.raises(Unavailable, match=r"(?s)exits right after starting; its log ends with:.*no_such_daemon"):
        await node.until_member(report)
    await node.manager.stop()


def test_the_exit_message_is_extracted_without_the_surrounding_log(tmp_path: Path):
    daemon = Daemon("pyswarm-manager", NodePaths(tmp_path))
    assert daemon.exit_message() == ""
    daemon.log_file.parent.mkdir(parents=True)
    daemon.log_file.write_text(
        "2026-12-24T04:00:00.000 INFO manager x began\n"
        "pyswarm-manager: the journal is gone\nRestore a backup.\n"
        "2026-12-24T04:00:01.000 INFO manager x began\n"
    )
    assert daemon.exit_message() == "the journal is gone\nRestore a backup."


@pytest.mark.parametrize(
    "error", [OSError("no space"), ExceptionGroup("tasks failed", [OSError("no space")])], ids=["alone", "in a group"]
)
def test_the_last_error_of_a_daemon_that_crashed_is_its_exception(tmp_path: Path, error: Exception):
    daemon = Daemon("pyswarm-runtime", NodePaths(tmp_path))
    daemon.log_file.parent.mkdir(parents=True)
    daemon.log_file.write_text("".join(traceback.format_exception(error)))
    assert daemon.last_error() == "OSError: no space"
