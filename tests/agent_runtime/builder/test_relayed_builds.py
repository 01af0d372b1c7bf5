"""Builds for stacks: separate caches, the limits of a relayed build, and contexts that are compared by hash."""

import asyncio
import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from lib.images.build_host import BuildHost, BuildOutcome
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.builder.relayed import RelayedBuilds, confined, default_memory_limit
from pyswarm.agent_runtime.builder.session import BuildSession
from pyswarm.cli.client.builds.build import Offered, build_image, serve_build
from pyswarm.cli.library.projects.building.build_inputs import UnexpectedRead, read_inputs, read_recipe
from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.cli.library.projects.images import build_request
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.node.probes.capacity import machine_capacity
from pyswarm.common.node.probes.resource_pressure import DiskSample, Usage
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, ResourceExhausted
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

MIB = 1 << 20


def on_node(test: Any) -> Any:
    return pytest.mark.kernel(pytest.mark.long(pytest.mark.asyncio(loop_scope="module")(test)))


@pytest.fixture(autouse=True)
def _own_hash_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def test_the_default_limit_is_half_of_the_memory_but_enough_for_a_package_manager() -> None:
    assert [default_memory_limit(total * MIB) // MIB for total in (300, 800, 4000)] == [300, 512, 2000]


@pytest.mark.parametrize(("requested", "node", "limit"), [(0, 9, 9), (5, 9, 5), (20, 9, 9), (-1, 9, 9), (5, 0, 5)])
def test_a_client_can_only_lower_the_limits(requested: int, node: int, limit: int) -> None:
    request = pb.BuildRequest(
        limits=types.Resources(memory_bytes=requested, swap_bytes=-1, pids=10**6),
        tuning=types.Tuning(cgroup_parent="/", cpu_shares=9999, oom_kill_disable=True),
    )
    result = confined(request, node)
    assert result.limits == types.Resources(memory_bytes=limit, pids=4096)
    assert result.tuning == types.Tuning(cpu_shares=64)


@pytest.mark.parametrize("fields", [{"network": "host"}, {"allows_host_network": True}])
def test_a_relayed_build_cannot_use_the_host_network(fields: dict[str, Any]) -> None:
    with pytest.raises(PermissionDenied, match="cannot use"):
        confined(pb.BuildRequest(**fields), 0)


async def free_nothing() -> None:
    pass


async def test_a_build_ends_at_its_time_limit_which_excludes_its_wait() -> None:
    builds = RelayedBuilds(0, timeout_seconds=0.05, sample_disks=list, make_room=free_nothing)
    turns = []

    async def hang() -> None:
        async with builds.supervised(BuildSession(SYSTEM_CLOCK)) as take_turn:
            await take_turn()
            turns.append(True)
            await asyncio.Event().wait()

    async with asyncio.timeout(TIMEOUT_SECONDS):
        errors = await asyncio.gather(hang(), hang(), hang(), return_exceptions=True)
    assert all(isinstance(error, ResourceExhausted) and "timeout-seconds" in error.remedy for error in errors)
    assert len(turns) == 3


async def test_a_build_is_stopped_before_the_node_reports_a_full_disk() -> None:
    disks = [DiskSample(path="/data", space=Usage(5000 * MIB, 10_000 * MIB))]
    builds = RelayedBuilds(0, timeout_seconds=TIMEOUT_SECONDS, sample_disks=lambda: disks, make_room=free_nothing)

    async def fill_disk() -> None:
        async with builds.supervised(BuildSession(SYSTEM_CLOCK)):
            disks[0] = DiskSample(path="/data", space=Usage(150 * MIB, 10_000 * MIB))
            await asyncio.Event().wait()

    with pytest.raises(ResourceExhausted, match="/data is full") as raised:
        await fill_disk()
    assert raised.value.reason == "disk-full"


async def test_a_build_goes_on_if_space_can_be_freed() -> None:
    disks, has_room = [DiskSample(path="/data", space=Usage(150 * MIB, 10_000 * MIB))], asyncio.Event()

    def sample() -> list[DiskSample]:
        if disks[0].space.free > 150 * MIB:
            samples.append(disks[0])
            if len(samples) == 2:
                loop.call_soon_threadsafe(has_room.set)
        return disks

    async def make_room() -> None:
        disks[0] = DiskSample(path="/data", space=Usage(5000 * MIB, 10_000 * MIB))

    samples, loop = [], asyncio.get_running_loop()
    builds = RelayedBuilds(0, timeout_seconds=TIMEOUT_SECONDS, sample_disks=sample, make_room=make_room)
    async with builds.supervised(BuildSession(SYSTEM_CLOCK)):
        await has_room.wait()


@on_node
async def test_scopes_share_neither_steps_nor_cache_mounts(node: BuildHost) -> None:
    text = "FROM base\nRUN --mount=type=cache,target=/c echo run >> /c/runs && cp /c/runs /runs"
    await node.build(text, scope="shop")
    assert (await node.build(text, scope="shop")).done == []
    assert (await node.build(text, scope="shop", no_cache=True)).text("runs") == "run\nrun\n"
    for scope in ("blog", ""):
        other = await node.build(text, scope=scope)
        assert (len(other.done), other.text("runs")) == (1, "run\n")


async def relayed_build(node: BuildHost, text: str, outcome: BuildOutcome, **fields: Any) -> None:
    """Build as the agent relays it. `base` counts as a cluster image."""
    request = pb.BuildRequest(dockerfile_text=text.encode(), network="none", is_relayed=True, scope="shop", **fields)

    async def start(inputs: Any) -> Any:
        call = node.builder.BuildImage()
        try:
            await call.write(await anext(inputs))
            async for output in call:
                if output.question.HasField("cluster_image"):
                    await call.write(pb.BuildInput(answer=pb.SessionReply(number=output.question.number, data=b"base")))
                else:
                    yield output
        finally:
            call.cancel()

    await serve_build(start, request, Offered(), outcome.hear)


@on_node
async def test_no_registry_is_asked_for_a_cluster_image_of_another_platform(node: BuildHost) -> None:
    with pytest.raises(FailedPrecondition, match="no registry is asked"):
        await relayed_build(node, "FROM --platform=linux/s390x 127.0.0.1:1/base", BuildOutcome())


@on_node
async def test_a_step_beyond_the_memory_limit_is_killed_with_a_remedy(node: BuildHost) -> None:
    text, outcome = "FROM base\nRUN cat /proc/self/oom_score_adj; x=1; while true; do x=$x$x; done", BuildOutcome()
    with pytest.raises(FailedPrecondition, match="exit code: 137") as failure:
        await relayed_build(node, text, outcome, limits=types.Resources(memory_bytes=16 * MIB))
    assert "ran out of memory: a build may use 16MiB" in failure.value.remedy
    assert "x-memory" in failure.value.remedy
    assert outcome.log_text.startswith("1000\n")


@on_node
async def test_a_relayed_step_runs_with_the_nodes_limits(node: BuildHost) -> None:
    v1 = "memory/memory.limit_in_bytes pids/pids.max cpu/cpu.shares"
    outcome = BuildOutcome()
    await relayed_build(
        node, f"FROM base\nRUN cd /sys/fs/cgroup; cat {v1} 2>/dev/null || cat memory.max pids.max cpu.weight", outcome
    )
    memory_bytes, pids, cpu_weight = map(int, outcome.log_text.split())
    assert 0 < memory_bytes <= machine_capacity().memory_bytes // 2
    assert (pids, cpu_weight < 100) == (4096, True)


@on_node
async def test_a_relayed_build_waits_for_the_one_before_it_unless_it_runs_nothing(node: BuildHost) -> None:
    first, second = BuildOutcome(), BuildOutcome()
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(relayed_build(node, "FROM base\nRUN echo started; sleep 600", first))
        while not first.log_text:
            await node.builder.ListBuildCache(pb.ListBuildCacheRequest())
        waiting = tasks.create_task(relayed_build(node, "FROM base\nRUN echo second", second))
        assert (await node.build("FROM base\nRUN echo local")).log_text == "local\n"
        await relayed_build(node, "FROM base\nCOPY <<END /shipped\ntext\nEND", BuildOutcome())
        assert second.updates[-1].name.startswith("[internal] waiting for a build of this stack on this node")
        running.cancel()
        await waiting
    assert second.log_text == "second\n"


async def build_from(node: BuildHost, folder: Path, *, scope: str = "shop", whole_context: bool = False) -> str:
    """Build a project's folder, and return how much of it was sent."""
    recipe, outcome = read_recipe(ImageBuild(name="shop_web", stack="shop", context=folder)), BuildOutcome()
    inputs = read_inputs(recipe, {}, whole_context=whole_context)
    request = build_request(recipe, {}, inputs)
    request.scope, request.network = scope, "none"
    await build_image(Settings(node.paths), request, Offered(inputs.directories), outcome.hear)
    return next(update.text.split()[2] for update in outcome.updates if update.text.startswith("transferring"))


@on_node
async def test_only_changed_files_are_sent_again_even_from_another_checkout(node: BuildHost, tmp_path: Path) -> None:
    files = {"Dockerfile": "FROM scratch\nCOPY src /src", "src/big": bytes(10**6), "src/app": "one", "data/db": "x"}
    folder = node.context(files)
    assert await build_from(node, folder) == "1MB"
    checkout = Path(shutil.copytree(folder, tmp_path / "checkout"))
    os.utime(checkout / "src/big", (1, 1))
    assert await build_from(node, checkout) == "0B"
    (checkout / "src/app").write_text("two")
    assert await build_from(node, checkout) == "3B"
    assert await build_from(node, checkout, scope="blog") == "1MB"


@on_node
async def test_a_trigger_that_reads_other_files_needs_the_whole_context(node: BuildHost) -> None:
    await node.build("FROM scratch\nONBUILD COPY extra /", tags=["onbuild"])
    folder = node.context({"Dockerfile": "FROM onbuild\nCOPY app /", "app": "1", "extra": "22", "unused": "4444"})
    with pytest.raises(UnexpectedRead):
        await build_from(node, folder)
    assert await build_from(node, folder, whole_context=True) == "3B"
