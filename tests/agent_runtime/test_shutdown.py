"""Host shutdown: containers are stopped gracefully, whatever state the daemons are in."""

import asyncio
import os
import signal
import sys

import pytest
from lib.fakes.supervisor import FakeSupervisor, serving_supervisor
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.agent_runtime.shutdown import SHUTDOWN_REASON

pytestmark = [pytest.mark.kernel, pytest.mark.long]

FINISHES = "trap 'echo finishing; exit 0' TERM; echo begun; while :; do sleep 1000 & wait; done"


async def end_containers(host: RuntimeHost, seconds: float) -> None:
    command = ("-m", "pyswarm.agent_runtime.main", "--root", str(host.root), "--end-containers", str(seconds))
    process = await asyncio.create_subprocess_exec(sys.executable, *command, stderr=asyncio.subprocess.PIPE)
    _, stderr = await asyncio.wait_for(process.communicate(), 60)
    assert process.returncode == 0, stderr.decode()


@pytest.mark.parametrize("has_spawner", [True, False], ids=["with their spawner", "that outlived their spawner"])
async def test_containers_without_daemons_get_the_stop_signal_and_are_killed_after_their_grace(
    host: RuntimeHost, has_spawner: bool
) -> None:
    await host.start("finishes", "sh", "-c", FINISHES)
    await host.start("deaf", "sleep", "1000000", stop_grace_period_seconds=0.5)
    await host.follow_until("finishes", "begun")
    await host.kill_daemon(signal.SIGTERM)
    spawner = host.spawner_pid()
    assert spawner is not None
    if not has_spawner:
        await host.kill_spawner()

    await end_containers(host, 30)

    assert host.cgroups.names() == set()
    await host.gone(spawner)
    await host.start_daemon()
    ended = {name: await host.get(name) for name in ("finishes", "deaf")}
    assert {each.error for each in ended.values()} == {SHUTDOWN_REASON}
    if has_spawner:
        assert [ended[name].exit_code for name in ("finishes", "deaf")] == [0, 128 + signal.SIGKILL]
    assert await host.lines("finishes") == ["begun", "finishing"]


async def exit_without_daemon(host: RuntimeHost) -> int:
    """Let the container `finishes` exit with 0 after the daemon has stopped. Return the spawner's pid."""
    started = await host.start("finishes", "sh", "-c", FINISHES)
    await host.follow_until("finishes", "begun")
    await host.kill_daemon(signal.SIGTERM)
    os.kill(started.pid, signal.SIGTERM)
    await host.gone(started.pid, reaped=True)
    spawner = host.spawner_pid()
    assert spawner is not None
    return spawner


async def test_a_container_that_exited_earlier_keeps_its_result_and_leaves_no_spawner(host: RuntimeHost) -> None:
    spawner = await exit_without_daemon(host)

    await end_containers(host, 30)

    await host.gone(spawner)
    await host.start_daemon()
    ended = await host.get("finishes")
    assert (ended.exit_code, ended.error) == (0, "")
    assert await host.lines("finishes") == ["begun", "finishing"]


async def test_the_spawner_exits_on_sigterm_once_no_container_runs(host: RuntimeHost) -> None:
    """systemd would wait 90 seconds for it, if the containers were not stopped in time."""
    deaf = await host.start("deaf", "sleep", "1000000")
    spawner = await exit_without_daemon(host)

    os.kill(spawner, signal.SIGTERM)
    os.kill(deaf.pid, signal.SIGKILL)

    await host.gone(spawner)
    await host.start_daemon()
    assert [(await host.get(name)).exit_code for name in ("finishes", "deaf")] == [0, 128 + signal.SIGKILL]


async def test_a_new_daemon_makes_the_spawner_forget_a_sigterm(host: RuntimeHost) -> None:
    await host.start("deaf", "sleep", "1000000")
    spawner = host.spawner_pid()
    assert spawner is not None
    os.kill(spawner, signal.SIGTERM)
    await host.kill_daemon(signal.SIGTERM)
    await host.start_daemon()
    await host.stop("deaf", 0)

    assert await exit_without_daemon(host) == spawner

    await host.start_daemon()
    assert await host.lines("finishes") == ["begun", "finishing"]


async def test_the_grace_period_is_capped_by_the_shutdown_timeout(host: RuntimeHost) -> None:
    await host.start("deaf", "sleep", "1000000", stop_grace_period_seconds=600)
    await host.kill_daemon(signal.SIGTERM)
    await end_containers(host, 1)
    assert host.cgroups.names() == set()
    await host.start_daemon()


async def test_pyswarmd_is_asked_first_to_end_tasks_and_daemons(host: RuntimeHost) -> None:
    await host.kill_daemon(signal.SIGTERM)
    supervisor = FakeSupervisor({"end-tasks": [{"ok": True}]})
    with serving_supervisor(host.paths.supervisor_socket, supervisor):
        await end_containers(host, 5)
    assert supervisor.asked == [{"op": "end-tasks", "seconds": 5.0}]
    await host.start_daemon()
