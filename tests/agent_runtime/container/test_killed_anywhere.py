"""Kill the daemon at each lifecycle step, and the spawner at random: a container is either adopted or gone.

The daemon is killed once at each step. With fewer KILL_ROUNDS than steps, as in CI, they are spread over the steps,
with a different offset each time.
"""

import asyncio
import os
import random
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest
from lib.runtime.kill_at_step import STEP_COUNT_PREFIX, VARIABLE
from lib.runtime.runtime_host import RuntimeHost
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = pytest.mark.kernel

ROUNDS = int(os.environ.get("KILL_ROUNDS", "12"))
SEED = int(os.environ.get("KILL_SEED", str(random.randrange(1 << 32))))
LIFE = "trap 'exit 7' USR1; : > /ready; while :; do sleep 1000 & wait; done"
LIVES = "trap 'exit 7' USR1; grep life /etc/hosts; : > /dev/ready; while :; do sleep 1000 & wait; done"
NEVER_RELEASED_EXIT_CODES = (125, 127)
"""A process exits like this if daemon and spawner both die after recording it and before releasing its start barrier.
The next daemon gets that exit code if init has not reaped the process yet, and otherwise reports it as lost.
"""
Life = Callable[[RuntimeHost], Coroutine[Any, Any, None]]


async def until(holds: Callable[[], bool]) -> None:
    """Wait for something in another process that no event announces."""
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def run_lifecycle(host: RuntimeHost) -> None:
    """Take a container through its whole lifecycle."""
    await host.start("c", "sh", "-c", LIFE)

    async def send() -> AsyncIterator[pb.ExecInput]:
        yield pb.ExecInput(start=pb.ExecConfig(container="c", args=["true"]))

    async for _ in host.stub.ExecContainer(send()):
        pass
    await host.stop("c", grace_seconds=0)
    await host.remove("c")


async def run(host: RuntimeHost) -> None:
    """Run a container as `run --rm` does, which erases its files in the background."""
    await host.run_auto_removed("c", "true")


async def run_twice(host: RuntimeHost, layer_limit_bytes: int = 0) -> None:
    """Take a restartable container through a failed start and two runs."""
    await host.create_standalone("c", "sh", "-c", LIVES, open_stdin=True, layer_limit_bytes=layer_limit_bytes)
    with suppress(FailedPrecondition):
        await host.start_in("c", network_namespace=f"{host.root}/nowhere")
    for lifecycle in (1, 2):
        await host.start_in("c", extra_hosts=[f"life:10.0.0.{lifecycle}"])
        await host.stop("c", grace_seconds=0)
    await host.remove("c")


async def cut_short(lifecycle: asyncio.Task[None]) -> bool:
    """Wait for a lifecycle to end; return whether it was interrupted. A call that never returns is a failure."""
    async with asyncio.timeout(TIMEOUT_SECONDS):
        try:
            await lifecycle
        except (SwarmError, grpc.RpcError):
            return True
    return False


async def count_steps(host: RuntimeHost, lifecycle: Life) -> int:
    host.environment = {VARIABLE: "-1"}
    await host.start_daemon()
    assert host.daemon is not None
    host.daemon.send_signal(signal.SIGUSR2)
    await lifecycle(host)
    await host.erased()
    host.daemon.send_signal(signal.SIGUSR2)
    await until(lambda: STEP_COUNT_PREFIX in host.log())
    return int(host.log().rpartition(STEP_COUNT_PREFIX)[2].split()[0])


async def settled(host: RuntimeHost) -> list[pb.Container]:
    """Return the containers once their cgroups agree with their states."""
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while True:
            listed = (await host.stub.ListContainers(pb.ListContainersRequest())).containers
            alive = {name for name in host.cgroups.names() if host.cgroups.processes(name)}
            if {c.id for c in listed if c.state == pb.CONTAINER_RUNNING} == alive == host.cgroups.names():
                return list(listed)
            await asyncio.sleep(0.02)


async def assert_nothing_is_lost(host: RuntimeHost, *, both_died: bool = False) -> str:
    """Look at what is there after a kill; return what became of the container."""
    found = await settled(host)
    if not found:
        return "gone"
    (container,) = found
    if container.state == pb.CREATED:
        return "created"
    if container.state == pb.STOPPED:
        # It was killed by `stop`, or never reached its program. Its exit code is known, unless it exited just when
        # neither daemon nor spawner was running.
        known = container.exit_code == 137 or "start" in container.error
        was_orphaned = "exit status was lost" in container.error or container.exit_code in NEVER_RELEASED_EXIT_CODES
        assert known or (both_died and was_orphaned), container
        return "stopped"
    ready = Path(f"/proc/{container.pid}/root/ready")
    await until(ready.exists)
    os.kill(container.pid, signal.SIGUSR1)
    ended = await host.wait("c")
    assert (ended.exit_code, ended.error) == (7, "")
    return "running"


async def assert_it_can_run_again(host: RuntimeHost, *, both_died: bool = False) -> str:
    """Check what a kill has left of a restartable container, and run it again; return the state that it was in."""
    found = await settled(host)
    if not found:
        return "gone"
    (container,) = found
    if container.state == pb.CONTAINER_RUNNING:
        await end_by_its_trap(host, container.pid)
    elif container.state == pb.STOPPED:
        exit_codes = (137, *NEVER_RELEASED_EXIT_CODES) if both_died else (137,)
        assert container.exit_code in exit_codes or "start" in container.error or "was lost" in container.error, (
            container
        )
    again = await host.start_in("c", extra_hosts=["life:10.0.0.9"])
    assert (again.state, again.was_stopped) == (pb.CONTAINER_RUNNING, False)
    await end_by_its_trap(host, again.pid)
    assert (await host.lines("c"))[-1] == "10.0.0.9\tlife"
    return str(pb.ContainerState.Name(container.state))


async def end_by_its_trap(host: RuntimeHost, pid: int) -> None:
    await until(Path(f"/proc/{pid}/root/dev/ready").exists)
    os.kill(pid, signal.SIGUSR1)
    ended = await host.wait("c")
    assert (ended.exit_code, ended.error) == (7, "")


async def assert_no_descriptor_is_left(host: RuntimeHost, at_rest: int) -> None:
    if (spawner := host.spawner_pid()) is not None:  # a daemon that started without containers has none
        await until(lambda: len(list(Path(f"/proc/{spawner}/fd").iterdir())) <= at_rest)


async def assert_a_run_is_not_lost(host: RuntimeHost) -> str:
    """Look at what is there after a kill in the middle of a run; return what became of its container."""
    found = await settled(host)
    if not found:
        return "gone"
    (container,) = found
    if container.state == pb.CREATED:
        return "created"
    ended = await host.wait("c")
    assert (ended.exit_code, ended.error) == (0, "") or "start" in ended.error, ended
    return "ended"


async def killed_at_any_step(
    host: RuntimeHost, lifecycle: Life, check: Callable[[RuntimeHost], Awaitable[str]], outcomes: set[str]
) -> None:
    """Kill the daemon at the steps of a lifecycle, and assert that `check` has returned each of these `outcomes`.

    A few rounds can miss a short phase, so further steps are tried until each outcome was seen.
    """
    await host.kill_daemon()
    steps = await count_steps(host, lifecycle)
    at_rest = len(list(Path(f"/proc/{host.spawner_pid()}/fd").iterdir()))
    assert steps > 50, "the hook sees the steps"
    seen = set()
    chance = random.Random(SEED)
    first, rounds = chance.randrange(steps), min(ROUNDS, steps)
    spread = [(first + number * steps // rounds) % steps for number in range(rounds)]
    print(f"KILL_SEED={SEED}", file=sys.stderr)
    for number, at in enumerate((*spread, *chance.sample(range(steps), steps))):
        if number >= rounds and outcomes <= seen:
            break
        await host.kill_daemon()
        host.environment = {VARIABLE: str(at)}
        await host.start_daemon()
        assert host.daemon is not None
        host.daemon.send_signal(signal.SIGUSR2)
        if await cut_short(asyncio.create_task(lifecycle(host))):  # it may take a step less this time
            assert await asyncio.to_thread(host.daemon.wait, TIMEOUT_SECONDS) == -signal.SIGKILL
        await host.kill_daemon()
        host.environment = {}
        await host.start_daemon()
        seen.add(await check(host))
        assert await host.clear() == [], f"killed at step {at} of {steps}"
        await assert_no_descriptor_is_left(host, at_rest)
    print(f"{rounds} kills over {steps} steps: {sorted(seen)}", file=sys.stderr)
    assert outcomes <= seen


@pytest.mark.long
async def test_a_daemon_killed_at_any_step_leaves_a_running_container_or_nothing(host: RuntimeHost) -> None:
    await killed_at_any_step(host, run_lifecycle, assert_nothing_is_lost, {"gone", "created", "running"})


@pytest.mark.long
async def test_a_daemon_killed_at_any_step_of_a_run_leaves_an_exit_status_or_nothing(host: RuntimeHost) -> None:
    await killed_at_any_step(host, run, assert_a_run_is_not_lost, {"gone", "created", "ended"})


@pytest.mark.long
async def test_a_daemon_killed_at_any_step_of_two_runs_leaves_a_restartable_container(host: RuntimeHost) -> None:
    await killed_at_any_step(host, run_twice, assert_it_can_run_again, {"CREATED", "CONTAINER_RUNNING"})


@pytest.mark.long
async def test_a_daemon_killed_at_any_step_leaves_a_usable_limited_layer_or_none(host: RuntimeHost) -> None:
    await killed_at_any_step(
        host, partial(run_twice, layer_limit_bytes=16 << 20), assert_it_can_run_again, {"CREATED", "CONTAINER_RUNNING"}
    )
    await until(lambda: host.root.name not in subprocess.getoutput("losetup --all"))


@pytest.mark.long
@pytest.mark.parametrize("is_restartable", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_a_spawner_killed_at_any_time_leaves_a_running_container_or_nothing(
    host: RuntimeHost, is_restartable: bool
) -> None:
    chance = random.Random(SEED)
    print(f"KILL_SEED={SEED}", file=sys.stderr)
    for _ in range(max(1, ROUNDS // 3)):
        await host.shell("true")  # a daemon without containers has no spawner yet
        lifecycle = asyncio.create_task(run_twice(host) if is_restartable else run_lifecycle(host))
        await asyncio.sleep(chance.uniform(0, 0.08))  # not a wait: it randomizes the time of the kill
        await host.kill_spawner()
        if both_died := chance.random() < 0.5:
            await host.kill_daemon()
            await cut_short(lifecycle)
            await host.start_daemon()
        else:
            await cut_short(lifecycle)
        if is_restartable:
            await assert_it_can_run_again(host, both_died=both_died)
        else:
            await assert_nothing_is_lost(host, both_died=both_died)
        assert await host.clear() == [], f"seed {SEED}"
        assert await host.shell("echo works") == (0, ["works"])
