"""A created container is held with everything set up; an auto-removed one is erased in the background."""

import os
import signal
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from lib.runtime.runtime_host import EITHER_EXECUTOR, RuntimeHost, runtime_host, settings_of

from pyswarm.agent_runtime.kernel.cgroups.usage import read_usage
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long]

MIB = 1024 * 1024
MOST_KIB = 70


@pytest_asyncio.fixture(params=EITHER_EXECUTOR)
async def host(layer: Path, request: pytest.FixtureRequest) -> AsyncIterator[RuntimeHost]:
    async with runtime_host(layer, settings=settings_of(request.param)) as running:
        yield running


async def launch(host: RuntimeHost, name: str) -> pb.Container:
    return await host.stub.StartContainer(pb.ContainerId(id=name))


def held(host: RuntimeHost, name: str) -> int:
    (pid,) = host.cgroups.processes(name)
    return pid


async def test_a_created_container_waits_with_its_namespaces_rights_and_cgroup(host: RuntimeHost) -> None:
    limits = types.Resources(memory_bytes=64 * MIB, pids=7)
    created = await host.create("box", "sh", "-c", "echo $$; exec sleep 1000", limits=limits, user="7")
    assert (created.state, created.pid) == (pb.CREATED, 0)
    pid = held(host, "box")
    status = Path(f"/proc/{pid}/status").read_text()
    assert "NoNewPrivs:\t1" in status
    assert "Uid:\t7\t7\t7\t7" in status
    assert "CapEff:\t0000000000000000" in status
    assert "Seccomp:\t2" in status
    assert {name for name in ("mnt", "pid", "net", "uts", "ipc", "cgroup") if _shares(pid, name)} == set()
    assert read_usage(host.cgroups, "box").pids_limit == 7
    started = await launch(host, "box")
    assert (started.state, started.pid) == (pb.CONTAINER_RUNNING, pid)
    assert started.started_at >= created.created_at
    assert await host.follow_until("box", "1") == ["1"]


def _shares(pid: int, name: str) -> bool:
    return os.readlink(f"/proc/{pid}/ns/{name}") == os.readlink(f"/proc/self/ns/{name}")


async def test_a_held_container_has_no_host_descriptors_open(host: RuntimeHost) -> None:
    await host.create("box", "true")
    folder = Path(f"/proc/{held(host, 'box')}/fd")
    opened = {entry.name: os.readlink(entry) for entry in folder.iterdir()}
    assert {name for name in opened if int(name) > 2} == {"3", "4"}, "its report and its gate"
    assert [opened[name].partition(":")[0] for name in ("3", "4")] == ["socket", "pipe"]


@pytest.mark.parametrize(("args", "code"), [(["nosuch"], 127), (["/etc/passwd"], 126)])
async def test_the_start_reports_a_program_that_cannot_be_executed(
    host: RuntimeHost, args: list[str], code: int
) -> None:
    await host.create("box", *args)
    held(host, "box")
    with pytest.raises(FailedPrecondition, match="execut"):
        await launch(host, "box")
    stopped = await host.get("box")
    assert (stopped.state, stopped.exit_code) == (pb.STOPPED, code)
    assert "box" not in host.cgroups.names()


async def test_a_problem_at_creation_is_reported_by_the_start_unless_it_is_gone_by_then(
    host: RuntimeHost, tmp_path: Path
) -> None:
    volume = types.Mount(type=types.BIND, source=str(tmp_path / "late"), target="/late")
    for name in ("early", "late"):
        await host.create(name, "sh", "-c", "ls /late", mounts=[volume])
        assert name not in host.cgroups.names()
    with pytest.raises(FailedPrecondition, match="on /late: this node has no such path"):
        await launch(host, "early")
    (tmp_path / "late").mkdir()
    (tmp_path / "late/file").touch()
    await launch(host, "late")
    assert (await host.wait("late")).exit_code == 0
    assert await host.lines("late") == ["file"]


async def test_a_container_killed_while_held_can_still_start(host: RuntimeHost) -> None:
    await host.create("box", "sh", "-c", "echo up; exit 7")
    pid = held(host, "box")
    os.kill(pid, signal.SIGKILL)
    await host.gone(pid, reaped=True)
    await launch(host, "box")
    assert (await host.wait("box")).exit_code == 7
    assert await host.lines("box") == ["up"]


async def test_the_next_daemon_reports_the_start_time_and_not_the_creation_time(host: RuntimeHost) -> None:
    await host.create("box", "sleep", "1000")
    before = time.time()
    started = await launch(host, "box")
    assert started.started_at >= before
    await host.kill_daemon()
    await host.start_daemon()
    assert (await host.get("box")).started_at == started.started_at


async def test_removing_a_held_container_leaves_nothing(host: RuntimeHost) -> None:
    await host.create("box", "sleep", "1000")
    pid = held(host, "box")
    await host.remove("box")
    await host.gone(pid)
    with pytest.raises(NotFound):
        await host.get("box")
    assert await host.clear() == []


async def test_the_daemon_keeps_no_descriptors_of_a_removed_container(host: RuntimeHost) -> None:
    assert host.daemon is not None
    folder = Path(f"/proc/{host.daemon.pid}/fd")
    await host.run("first", "true")
    at_rest = len(list(folder.iterdir()))

    await host.create("never-started", "true")
    assert len(list(folder.iterdir())) > at_rest, "its pipes are read as soon as it waits"
    await host.create("killed", "true")
    pid = held(host, "killed")
    os.kill(pid, signal.SIGKILL)
    await host.gone(pid, reaped=True)
    await launch(host, "killed")
    await host.wait("killed")
    await host.create("wrong", "nosuch")
    with pytest.raises(FailedPrecondition):
        await launch(host, "wrong")
    for name in ("never-started", "killed", "wrong"):
        await host.remove(name)
    assert len(list(folder.iterdir())) == at_rest


async def test_limits_can_be_updated_while_held(host: RuntimeHost) -> None:
    await host.create("box", "sleep", "1000", limits=types.Resources(memory_bytes=64 * MIB))
    await host.stub.UpdateContainer(pb.UpdateContainerRequest(id="box", memory_bytes=48 * MIB, pids=9))
    usage = read_usage(host.cgroups, "box")
    assert (usage.memory_limit, usage.pids_limit) == (48 * MIB, 9)
    await launch(host, "box")
    usage = read_usage(host.cgroups, "box")
    assert (usage.memory_limit, usage.pids_limit) == (48 * MIB, 9)


async def test_a_held_container_rejects_exec_pause_and_signals(host: RuntimeHost) -> None:
    await host.create("box", "sleep", "1000")
    call = host.stub.ExecContainer(iter([pb.ExecInput(start=pb.ExecConfig(container="box", args=["true"]))]))
    with pytest.raises(FailedPrecondition, match="not running"):
        await call.read()
    with pytest.raises(FailedPrecondition, match="not running"):
        await host.kill("box")
    with pytest.raises(FailedPrecondition, match="not running"):
        await host.stub.PauseContainer(pb.ContainerId(id="box"))
    assert (await launch(host, "box")).state == pb.CONTAINER_RUNNING


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["SIGTERM", "SIGKILL"])
async def test_a_held_process_ends_with_its_daemon_and_the_container_starts_under_the_next(
    host: RuntimeHost, number: signal.Signals
) -> None:
    await host.start("other", "sleep", "1000")
    await host.create("box", "sh", "-c", "exit 7")
    pid = held(host, "box")
    await host.kill_daemon(number)
    await host.gone(pid)
    await host.start_daemon()
    assert (await host.get("box")).state == pb.CREATED
    assert host.cgroups.names() == {"other"}
    await launch(host, "box")
    assert (await host.wait("box")).exit_code == 7
    assert (await host.get("other")).state == pb.CONTAINER_RUNNING


async def test_a_held_process_ends_with_its_spawner_and_the_container_starts_under_the_next(host: RuntimeHost) -> None:
    await host.create("box", "sh", "-c", "exit 7")
    pid = held(host, "box")
    await host.kill_spawner()
    await host.gone(pid)
    assert (await host.get("box")).state == pb.CREATED
    await launch(host, "box")
    assert (await host.wait("box")).exit_code == 7


async def test_a_container_with_a_terminal_is_held_too(host: RuntimeHost) -> None:
    await host.create("box", "sh", "-c", "test -t 0 && echo terminal; exit 3", tty=True)
    held(host, "box")
    await launch(host, "box")
    assert (await host.wait("box")).exit_code == 3
    assert [line.strip() for line in await host.lines("box")] == ["terminal"]


async def test_a_held_container_uses_little_memory(layer: Path) -> None:
    async with runtime_host(layer) as host:
        await host.create("first", "true")
        assert host.daemon is not None
        ours = [host.daemon.pid, host.spawner_pid()]
        before = sum(map(_memory_kib, ours))
        names = [f"c{number}" for number in range(30)]
        for name in names:
            await host.create(name, "true")
        children = sum(_memory_kib(held(host, name)) for name in names)
        assert (sum(map(_memory_kib, ours)) - before + children) / len(names) <= MOST_KIB


def _memory_kib(pid: int | None) -> int:
    """Return a process's share of memory, but for files: of those it has more when others that use them end."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("Pss_Anon:"))


async def test_a_name_can_be_reused_while_the_old_files_are_being_deleted(host: RuntimeHost) -> None:
    folder = host.paths.runtime / "containers"
    many = "mkdir /many && cd /many && touch $(seq 5000)"
    for _ in range(3):
        stopped = await host.run_auto_removed("again", "sh", "-c", many)
        assert stopped.exit_code == 0
        assert not (folder / "again").exists(), "it is gone once the call has ended"
    await host.erased()
    assert list(folder.iterdir()) == []


async def test_the_next_daemon_finishes_an_interrupted_deletion(host: RuntimeHost) -> None:
    folder = host.paths.runtime / "containers"
    await host.run_auto_removed("gone", "sh", "-c", "mkdir /many && cd /many && touch $(seq 5000)")
    await host.kill_daemon()
    await host.start_daemon()
    await host.erased()
    assert list(folder.iterdir()) == []
    assert (await host.stub.ListContainers(pb.ListContainersRequest())).containers == []
