"""SIGKILL the daemon, the spawner or both: containers go on, and nothing about them is lost."""

import asyncio
import contextlib
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from lib.harness.leaks import is_in_container
from lib.runtime import runtime_process
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord, Created, ExitRecord
from pyswarm.agent_runtime.container.recovery import RecoveredState, classify
from pyswarm.agent_runtime.container.state_directory import ProcessRecord, StateDirectory, StoredContainer
from pyswarm.agent_runtime.kernel import syscalls
from pyswarm.agent_runtime.kernel.process import supports_pidfd_exit_status
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = pytest.mark.long

kernel = pytest.mark.kernel

# Prints before and after it receives SIGUSR1, then exits with a distinctive code.
EXIT_ON_SIGUSR1 = "trap 'echo after; exit 7' USR1; echo before; while :; do sleep 1000 & wait; done"


async def begin(host: RuntimeHost, name: str = "patient") -> int:
    running = await host.start(name, "sh", "-c", EXIT_ON_SIGUSR1)
    await host.follow_until(name, "before")
    return running.pid


@kernel
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["SIGTERM", "SIGKILL"])
async def test_a_new_daemon_adopts_running_containers(host: RuntimeHost, number: signal.Signals) -> None:
    pid = await begin(host)
    spawner = host.spawner_pid()
    await host.kill_daemon(number)
    await host.start_daemon()
    assert host.spawner_pid() == spawner
    adopted = await host.get("patient")
    assert (adopted.state, adopted.pid) == (pb.CONTAINER_RUNNING, pid)
    await host.kill("patient", "USR1")
    ended = await host.wait("patient")
    assert (ended.exit_code, ended.error) == (7, "")
    assert await host.lines("patient") == ["before", "after"]


@kernel
async def test_an_exit_without_a_daemon_keeps_its_exit_code_and_last_output(host: RuntimeHost) -> None:
    pid = await begin(host)
    await host.kill_daemon()
    os.kill(pid, signal.SIGUSR1)
    await host.gone(pid)
    await host.start_daemon()
    ended = await host.wait("patient")
    assert (ended.exit_code, ended.error) == (7, "")
    assert await host.lines("patient") == ["before", "after"]


@kernel
@pytest.mark.parametrize("environment", [{}, {runtime_process.OLD_KERNEL: "yes"}], ids=["this kernel", "Linux 6.1"])
async def test_a_container_that_outlives_its_spawner_keeps_its_exit_code(
    host: RuntimeHost, environment: dict[str, str]
) -> None:
    if (environment or not supports_pidfd_exit_status()) and is_in_container():
        pytest.skip("the kernel lacks process events in a container")
    await host.kill_daemon()
    host.environment = environment
    await host.start_daemon()
    pid = await begin(host)
    await host.kill_spawner()
    assert (await host.get("patient")).state == pb.CONTAINER_RUNNING
    os.kill(pid, signal.SIGUSR1)
    ended = await host.wait("patient")
    assert (ended.exit_code, ended.error) == (7, "")
    assert await host.lines("patient") == ["before", "after"]


@kernel
async def test_the_first_container_starts_the_spawner_and_a_dead_one_is_replaced(host: RuntimeHost) -> None:
    assert host.spawner_pid() is None
    await host.shell("true")
    for _ in range(5):
        pid = host.spawner_pid()
        assert pid is not None
        await host.kill_spawner()
        assert await host.shell("echo works") == (0, ["works"])
        await host.gone(pid, reaped=True)


@kernel
async def test_daemon_and_spawner_killed_together(host: RuntimeHost) -> None:
    pid = await begin(host)
    await host.kill_daemon()
    await host.kill_spawner()
    await host.start_daemon()
    adopted = await host.get("patient")
    assert (adopted.state, adopted.pid) == (pb.CONTAINER_RUNNING, pid)
    await host.kill("patient", "USR1")
    ended = await host.wait("patient")
    assert (ended.exit_code, ended.error) == (7, "")
    assert await host.lines("patient") == ["before", "after"]


@kernel
async def test_a_container_that_writes_output_survives_the_loss_of_daemon_and_spawner(host: RuntimeHost) -> None:
    script = "i=0; while [ $i -lt 20000 ]; do echo line-$i; i=$((i+1)); done; echo done; sleep 1000"
    await host.start("talk", "sh", "-c", script)
    await host.follow_until("talk", "line-100")
    await host.kill_daemon()
    await host.kill_spawner()
    await host.start_daemon()
    await host.follow_until("talk", "done")
    lines = await host.lines("talk")
    # The line being read at the time of the kill may be truncated; the order is preserved, and no line is repeated.
    numbers = [int(line.removeprefix("line-")) for line in lines if line.startswith("line-") and line[5:].isdigit()]
    assert numbers == sorted(set(numbers))
    assert len(numbers) > 19000


@kernel
async def test_an_exit_without_daemon_and_spawner_has_an_unknown_status(host: RuntimeHost) -> None:
    pid = await begin(host)
    await host.kill_daemon()
    await host.kill_spawner()
    os.kill(pid, signal.SIGUSR1)
    await host.gone(pid, reaped=True)
    await host.start_daemon()
    ended = await host.wait("patient")
    assert ended.exit_code == 255
    assert "exit status was lost" in ended.error
    assert (await host.lines("patient"))[0] == "before"


@kernel
async def test_after_a_reboot_containers_are_found_stopped(host: RuntimeHost) -> None:
    pid = await begin(host)
    await host.create("waiting", "true")
    await host.kill_daemon()
    await host.kill_spawner()
    os.kill(pid, signal.SIGKILL)
    await host.gone(pid, reaped=True)
    record = host.paths.runtime / "containers/patient/process.json"
    record.write_text(record.read_text().replace('"machine":"', '"machine":"an earlier boot '))
    # Half of a container that was being made, and one that was being removed, when the power failed.
    for half in (".new-x", ".dead-y"):
        (host.paths.runtime / "containers" / half / "upper").mkdir(parents=True)
    await host.start_daemon()
    found = await host.get("patient")
    assert (found.state, found.exit_code) == (pb.STOPPED, 255)
    assert "the machine went down" in found.error
    assert (await host.get("waiting")).state == pb.CREATED
    await host.remove("patient")
    await host.erased()
    assert sorted(p.name for p in (host.paths.runtime / "containers").iterdir()) == ["waiting"]


@kernel
async def test_a_container_that_had_stopped_is_still_there_after_a_restart(host: RuntimeHost) -> None:
    await host.start("done", "sh", "-c", "echo words; exit 3")
    before = await host.wait("done")
    await host.kill_daemon()
    await host.start_daemon()
    assert await host.get("done") == before
    assert await host.lines("done") == ["words"]


@kernel
async def test_left_over_cgroups_are_removed_at_start(host: RuntimeHost) -> None:
    await host.kill_daemon()
    for top in host.cgroups.layout.hierarchies:
        (top / host.cgroup_parent / "ghost").mkdir()
    await host.start_daemon()
    assert host.cgroups.names() == set()


DEEPER_THAN_ANY_STACK = "i=0; while [ $i -lt 1200 ]; do mkdir d && cd d || exit 1; i=$((i+1)); done"


@kernel
async def test_files_left_by_a_container_cannot_stop_the_node_from_serving(host: RuntimeHost) -> None:
    """One that anybody may run, and one that may nearly everything."""
    own_cgroup = "mkdir /m && mount -t cgroup -o memory none /m || mount -t cgroup2 none /m; mkdir /m/below"
    for name, script, rights in [("deep", DEEPER_THAN_ANY_STACK, []), ("nested", own_cgroup, ["ALL"])]:
        await host.start(name, "sh", "-c", script, capability_add=rights)
        assert (await host.wait(name)).exit_code == 0
        await host.remove(name)
    await host.run_auto_removed("deep", "sh", "-c", DEEPER_THAN_ANY_STACK)
    await host.kill_daemon()
    await host.start_daemon()
    assert await host.clear() == []


@kernel
async def test_a_spawner_out_of_descriptors_refuses_new_containers_and_keeps_existing_ones(host: RuntimeHost) -> None:
    await begin(host)
    spawner = host.spawner_pid()
    assert spawner is not None
    limits = resource.prlimit(spawner, resource.RLIMIT_NOFILE)
    opened = len(os.listdir(f"/proc/{spawner}/fd"))
    for more in range(30):  # there is always one too few
        resource.prlimit(spawner, resource.RLIMIT_NOFILE, (opened + more, limits[1]))
        with contextlib.suppress(FailedPrecondition):
            await host.start(f"c{more}", "true")
    resource.prlimit(spawner, resource.RLIMIT_NOFILE, limits)
    assert host.spawner_pid() == spawner
    assert await host.shell("echo works") == (0, ["works"])


@kernel
def test_a_container_on_a_full_disk_is_refused_with_the_reason_and_leaves_nothing(disk: Path) -> None:
    state = StateDirectory(disk)
    state.prepare()
    free_space = os.statvfs(disk)
    (disk / ".others").write_bytes(bytes(free_space.f_bavail * free_space.f_frsize))
    with pytest.raises(FailedPrecondition, match="No space left on device") as refused:
        state.create(
            ContainerRecord("c", pb.ContainerConfig(env=["PASSWORD=secret"]), Created(1.0, "sha256:x", ("/l",), {}))
        )
    assert "secret" not in str(refused.value)
    assert "df" in refused.value.remedy
    assert os.listdir(disk) == [".others"]


@kernel
async def test_undeletable_files_do_not_stop_the_daemon_from_serving(host: RuntimeHost) -> None:
    """A file that a container has made unchangeable in its volume, and a cgroup that the kernel does not let go."""
    await host.kill_daemon()
    file = host.paths.runtime / "containers/.dead-x/file"
    file.parent.mkdir()
    file.touch()
    cgroup = host.cgroups.layout.hierarchies[0] / host.cgroup_parent / "stuck"
    cgroup.mkdir()
    subprocess.run(["chattr", "+i", file], check=True)
    syscalls.mount("tmpfs", cgroup, "tmpfs", 0)
    try:
        await host.start_daemon()
        assert await host.shell("echo works") == (0, ["works"])
    finally:
        syscalls.unmount(cgroup)
        subprocess.run(["chattr", "-i", file], check=True)
    await host.kill_daemon()
    await host.start_daemon()
    assert await host.clear() == []


@kernel
async def test_kills_in_the_middle_of_many_starts_lose_no_container(host: RuntimeHost) -> None:
    async def attempt(number: int) -> None:
        try:
            await host.start(f"c{number}", "sleep", "1000")
        except Exception:  # noqa: BLE001 - the daemon is killed under it
            pass

    starting = [asyncio.create_task(attempt(number)) for number in range(16)]
    done, _ = await asyncio.wait(starting, return_when=asyncio.FIRST_COMPLETED)
    assert done
    await host.kill_daemon()
    await host.kill_spawner()
    await asyncio.gather(*starting)
    await host.start_daemon()
    listed = (await host.stub.ListContainers(pb.ListContainersRequest())).containers
    for container in listed:
        alive = container.id in host.cgroups.names() and bool(host.cgroups.processes(container.id))
        assert alive == (container.state == pb.CONTAINER_RUNNING), container
    # Every cgroup belongs to a container that runs: nothing runs unknown.
    assert host.cgroups.names() == {c.id for c in listed if c.state == pb.CONTAINER_RUNNING}


@kernel
async def test_a_second_daemon_on_the_same_root_is_refused(host: RuntimeHost) -> None:
    process = await asyncio.create_subprocess_exec(
        sys.executable, runtime_process.__file__, str(host.root), str(host.layer), stderr=-1
    )
    _, stderr = await process.communicate()
    assert process.returncode == 1
    assert "another runtime daemon" in stderr.decode()
    assert await host.shell("echo undisturbed") == (0, ["undisturbed"])


@kernel
async def test_stopping_still_works_for_an_adopted_orphan(host: RuntimeHost) -> None:
    await host.start("orphan", "sleep", "1000")
    await host.kill_daemon()
    await host.kill_spawner()
    await host.start_daemon()
    assert (await host.stop("orphan", grace_seconds=0)).exit_code in (137, 255)
    with pytest.raises(FailedPrecondition):
        await host.kill("orphan")


def stored(
    *, machine: str = "now", exited: bool = False, outcome: ContainerOutcome | None = None, cloned: bool = True
) -> StoredContainer:
    record = ContainerRecord("c", pb.ContainerConfig(), Created(0.0, "", (), {}), outcome=outcome)
    process = ProcessRecord(5, 6, 0.0, machine) if cloned else None
    return StoredContainer(record, process, ExitRecord(0, 0.0) if exited else None)


@pytest.mark.parametrize(
    ("container", "alive", "owned", "fate"),
    [
        pytest.param(stored(cloned=False), False, False, RecoveredState.SETTLED, id="never cloned"),
        pytest.param(
            stored(outcome=ContainerOutcome(0, 0.0)), False, False, RecoveredState.SETTLED, id="exit was recorded"
        ),
        pytest.param(stored(exited=True), False, True, RecoveredState.ENDED, id="the spawner wrote its end"),
        pytest.param(stored(), True, True, RecoveredState.RUNNING, id="runs under its spawner"),
        pytest.param(stored(), True, False, RecoveredState.RUNNING, id="runs without its spawner"),
        pytest.param(stored(), False, True, RecoveredState.RUNNING, id="its exit is about to be reported"),
        pytest.param(stored(), False, False, RecoveredState.LOST, id="gone without an exit status"),
        pytest.param(stored(machine="before"), True, True, RecoveredState.LOST, id="a pid of another boot"),
        pytest.param(
            stored(machine="before", exited=True), False, False, RecoveredState.ENDED, id="ended before the reboot"
        ),
    ],
)
def test_the_recovered_state_of_a_container(
    container: StoredContainer, alive: bool, owned: bool, fate: RecoveredState
) -> None:
    assert classify(container, alive=alive, owned=owned, machine="now")[0] is fate


def test_a_reboot_is_recognized_although_the_pid_namespace_has_its_former_number() -> None:
    _, reason = classify(stored(), alive=False, owned=False, machine="now", init_start_ticks=2**40)
    assert "the machine went down" in reason


def test_state_survives_a_torn_record(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path)
    record = ContainerRecord("c", pb.ContainerConfig(image="i"), Created(1.0, "sha256:x", ("/l",), {}))
    state.create(record)
    (tmp_path / "c/outcome.json").write_text('{"exit_co')
    (tmp_path / "d").mkdir()
    (tmp_path / "d/config.pb").write_text("\xff\xff")
    (only,) = state.load_all()
    assert only.record == record
    assert not (tmp_path / "d").exists()


def test_a_container_whose_start_was_torn_by_a_power_cut_is_not_taken_for_one_that_never_ran(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path)
    state.create(ContainerRecord("c", pb.ContainerConfig(image="i"), Created(1.0, "sha256:x", ("/l",), {})))
    (tmp_path / "c/process.json").touch()  # ext4 and XFS keep the name, but nothing of what was in it
    (after,) = state.load_all()
    assert classify(after, alive=False, owned=False, machine="now")[0] is RecoveredState.LOST
