"""A runtime killed during a build, a commit or a prune leaves no partial state, and its cache stays correct.

With KILL_PLACES=0 it is killed at every step that changes anything; otherwise at a few.
"""

import asyncio
import os
import signal
from contextlib import suppress
from pathlib import Path

import pytest
from lib.images.build_host import BuildHost, build_host
from lib.images.mortal_builder import mortals
from lib.runtime import kill_at_step
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.errors import OutcomeUnknown, Unavailable
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2

pytestmark = [pytest.mark.kernel, pytest.mark.long]

PLACES = int(os.environ.get("KILL_PLACES", "6"))
"""At so many places, spread over all its steps, it is killed; 0 is at each."""
FIRST, END = map(int, os.environ.get("KILL_STEPS", "0:1000000").split(":"))
"""Of those places only these, as `120:121` to see one again."""
TEXT = """FROM base
ARG N
WORKDIR /w$N
COPY f .
COPY --link f /linked
RUN --mount=target=/c --mount=type=cache,id=$N,target=/cache cat /c/f f /linked >/g
"""


async def build(node: BuildHost, context: Path, number: int, *, checks: bool) -> None:
    built = await node.build(TEXT, context, tags=["built"], arguments={"N": str(number)}, exports_files=checks)
    assert not checks or built.text("g") == str(number) * 3


async def work(node: BuildHost, context: Path, number: int) -> None:
    (context / "f").write_text(str(number))
    await build(node, context, number, checks=False)
    await node.builder.CommitContainer(pb.CommitContainerRequest(id="live", name="committed"))
    await node.builder.PruneBuildCache(pb.PruneBuildCacheRequest(all=True, kinds=["regular", "exec.cachemount"]))


async def check_recovery(node: BuildHost, context: Path, number: int) -> None:
    """Check the state left by a daemon that was killed in this `work`, and reset the node."""
    await node.until_cleaned_up()
    listed = await node.stub.ListContainers(runtime_pb2.ListContainersRequest())
    assert [(each.id, each.state) for each in listed.containers] == [("live", runtime_pb2.CONTAINER_RUNNING)]
    assert (set(node.cgroups.names()), str(node.root) in Path("/proc/self/mountinfo").read_text()) == ({"live"}, False)
    await build(node, context, number, checks=True)
    # Each layer is hashed while it is saved.
    images = (await node.stub.ListImages(runtime_pb2.ListImagesRequest())).images
    made = [each.id for each in images if "docker.io/library/base:latest" not in each.references]
    assert [len(each.data) async for each in node.stub.SaveImages(runtime_pb2.SaveImagesRequest(references=made))]
    for image in made:
        await node.stub.RemoveImage(runtime_pb2.RemoveImageRequest(reference=image))
    await node.builder.PruneBuildCache(pb.PruneBuildCacheRequest(all=True, kinds=["regular", "exec.cachemount"]))
    assert [len(list((node.paths.runtime / name).iterdir())) for name in ("layers", "build/kept")] == [1, 1]


async def test_the_next_daemon_recovers_from_a_kill_at_any_step(layer: Path) -> None:
    async with build_host(layer) as node:
        await node.start("live", "sh", "-c", "echo x >/x; sleep 100000", image="base")
        context, last, deaths = node.context({"f": "-2"}), -1, 0
        async with mortals(node) as daemons:
            async with daemons.daemon(-1) as pid:
                await check_recovery(node, context, -2)
                os.kill(pid, signal.SIGUSR2)
                await work(node, context, last)
                os.kill(pid, signal.SIGUSR2)
                async with asyncio.timeout(TIMEOUT_SECONDS):
                    while kill_at_step.STEP_COUNT_PREFIX not in node.log():
                        await node.stub.GetVersion(runtime_pb2.GetVersionRequest())
            steps = int(node.log().rpartition(kill_at_step.STEP_COUNT_PREFIX)[2].split()[0])
            stride = steps // PLACES if PLACES else 1
            places = [at for at in range(stride // 2, steps, stride) if FIRST <= at < END]
            for at in places:
                async with daemons.daemon(at) as pid:
                    await check_recovery(node, context, last)
                    print(f"step {at} of {steps}", end="\r", flush=True)
                    os.kill(pid, signal.SIGUSR2)
                    deaths, last = deaths + 1, at
                    with suppress(Unavailable, OutcomeUnknown):
                        await work(node, context, at)
                        deaths -= 1
        await check_recovery(node, context, last)
        print(f"killed at {deaths} of {steps} steps")
        # How many steps the work takes differs a little from time to time: a late place may never be reached.
        assert deaths >= sum(at < 0.7 * steps for at in places)
        assert "Traceback" not in node.log(), node.log()


async def test_a_stopping_daemon_cancels_its_builds_first(layer: Path) -> None:
    async with build_host(layer) as node:
        events = node.stub.WatchEvents(runtime_pb2.WatchEventsRequest(since=1))
        building = asyncio.create_task(node.build("FROM base\nRUN sleep 1000"))
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await anext(event async for event in events if event.action == "start")
        await node.kill_daemon(signal.SIGTERM)
        with pytest.raises(Unavailable):
            await building
        assert (node.temporary_paths(), "Traceback" in node.log()) == ([], False)
        await node.start_daemon()
