"""Volume jobs in a real runtime daemon, with containers that use the volumes."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from lib.runtime.runtime_host import RuntimeHost
from lib.util.timeouts import eventually

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as runtime
from pyswarm.proto.v1 import types_pb2 as types
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeDataStub

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

Job = pb.VolumeJob


@pytest.fixture
def host(shared_host: RuntimeHost) -> RuntimeHost:
    return shared_host


def mounting(name: str) -> dict[str, Any]:
    return {"mounts": [types.Mount(type=types.VOLUME, source=name, target="/data")]}


async def run(host: RuntimeHost, action: "Job.Action.ValueType", name: str, **ids: Any) -> pb.JobVolumeResult:
    job = Job(id="job", operation_id="op", action=action, volumes=[pb.JobVolume(name=name, **ids)])
    async with open_unix_channel(host.paths.runtime_socket) as channel:
        result: pb.VolumeJobResult = await VolumeDataStub(channel).RunVolumeJob(job)
    return result.volumes[0]


async def transfer(host: RuntimeHost, name: str, copy_id: str, **fields: Any) -> None:
    async with open_unix_channel(host.paths.runtime_socket) as channel:
        stub = VolumeDataStub(channel)
        request = pb.ExportVolumeRequest(operation_id="op", name=name, **fields)
        chunks = [chunk async for chunk in stub.ExportVolume(request)]
        chunks[0].header.copy_id = copy_id
        await stub.ImportVolume(iter(chunks))


async def test_a_moved_volume_is_sealed_across_a_restart_and_never_starts_empty(host: RuntimeHost) -> None:
    await host.create_standalone("stopped", "sh", "-c", "echo row >> /data/file", **mounting("moved"))
    await host.live("stopped")
    with pytest.raises(FailedPrecondition, match="not sealed"):
        await transfer(host, "moved", "new")
    await run(host, Job.SEAL, "moved")
    await host.kill_daemon()
    await host.start_daemon()
    with pytest.raises(FailedPrecondition, match="sealed"):
        await host.start_in("stopped")
    await transfer(host, "moved", "new")
    assert (await run(host, Job.RETIRE, "moved", copy_id="old")).replaced_size_bytes == 4
    with pytest.raises(FailedPrecondition, match="no longer on this node"):
        await host.start_in("stopped")
    await run(host, Job.ACTIVATE, "moved", copy_id="new")
    await host.live("stopped")
    assert await host.shell("cat /data/file", **mounting("moved")) == (0, ["row", "row"])


async def test_the_merge_state_follows_its_data(host: RuntimeHost) -> None:
    await host.shell("echo row > /data/file", **mounting("merged"))
    state = host.paths.volumes / "merged/merge-state"
    state.write_text("moved")
    await run(host, Job.SEAL, "merged")
    await transfer(host, "merged", "received")
    state.write_text("retained")
    await run(host, Job.ACTIVATE, "merged", copy_id="received", replaced_copy_id="replaced")
    assert state.read_text() == "moved"
    await run(host, Job.FETCH, "renamed", copy_id="again", source_copy_id="replaced")
    await run(host, Job.ACTIVATE, "renamed", copy_id="again")
    assert (host.paths.volumes / "renamed/merge-state").read_text() == "retained"


async def test_a_restore_waits_for_running_containers_and_reaches_created_ones(host: RuntimeHost) -> None:
    await host.shell("echo first > /data/file", **mounting("restored"))
    await run(host, Job.RETIRE, "restored", copy_id="first")
    await host.shell("echo second > /data/file", **mounting("restored"))
    await host.start("running", "sleep", "100", **mounting("restored"))
    await host.create("created", "cat", "/data/file", **mounting("restored"))
    await run(host, Job.FETCH, "restored", copy_id="duplicate", source_copy_id="first")
    for action in (Job.SEAL, Job.RETIRE):
        with pytest.raises(Unavailable, match="container running"):
            await run(host, action, "restored", copy_id="second")
    with pytest.raises(Unavailable, match="container running"):
        await run(host, Job.ACTIVATE, "restored", copy_id="duplicate", replaced_copy_id="second")
    await host.remove("running", force=True)
    await host.create("held", "cat", "/data/file", **mounting("restored"))
    assert (await run(host, Job.ACTIVATE, "restored", copy_id="duplicate", replaced_copy_id="second")).has_replaced
    for name in ("created", "held"):
        await host.stub.StartContainer(runtime.ContainerId(id=name))
        await host.wait(name)
        assert await host.lines(name) == ["first"]
    await host.start("running", "sleep", "100", **mounting("restored"))
    assert (await run(host, Job.ACTIVATE, "restored", copy_id="duplicate", replaced_copy_id="second")).has_replaced
    for other, exists in (("second", True), ("absent", False)):
        result = await run(host, Job.DISCARD, "restored", copy_id="duplicate", replaced_copy_id=other)
        assert result.has_replaced is exists


async def test_of_a_seal_and_a_concurrent_start_exactly_one_succeeds(host: RuntimeHost) -> None:
    async def start_after(calls: int) -> None:
        for _ in range(calls):
            await host.get("racer")
        await host.start_in("racer")

    for calls in range(6):
        await host.create_standalone("racer", "sleep", "100", **mounting("raced"))
        outcomes = await asyncio.gather(start_after(calls), run(host, Job.SEAL, "raced"), return_exceptions=True)
        errors = [type(outcome) for outcome in outcomes if isinstance(outcome, Exception)]
        assert errors in ([FailedPrecondition], [Unavailable])
        await host.remove("racer", force=True)
        await run(host, Job.UNSEAL, "raced")


async def test_names_and_ids_cannot_be_paths(host: RuntimeHost) -> None:
    for action, name, ids in (
        (Job.SEAL, "../containers", {}),
        (Job.DISCARD, "db", {"copy_id": "../volumes"}),
        (Job.DISCARD, "db", {"copy_id": ""}),
        (Job.RETIRE, "db", {"copy_id": "_retired"}),
        (Job.ACTIVATE, "db", {"copy_id": "c1", "replaced_copy_id": "/tmp"}),
        (Job.FETCH, "db", {"copy_id": "c1", "source_copy_id": "c1"}),
    ):
        with pytest.raises(InvalidArgument):
            await run(host, action, name, **ids)


async def test_an_import_that_the_daemons_death_interrupts_is_erased_and_can_be_repeated(host: RuntimeHost) -> None:
    await host.shell("yes | head -c 3000000 > /data/file", **mounting("interrupted"))
    await run(host, Job.SEAL, "interrupted")
    copies = host.paths.runtime / "volume-copies"
    async with open_unix_channel(host.paths.runtime_socket) as channel:
        stub = VolumeDataStub(channel)
        request = pb.ExportVolumeRequest(operation_id="op", name="interrupted")
        header, first, *_ = [chunk async for chunk in stub.ExportVolume(request)]
        header.header.copy_id = "partial"
        is_killed = asyncio.Event()

        async def stalling() -> AsyncIterator[pb.VolumeChunk]:
            yield header
            yield first
            await is_killed.wait()

        call = asyncio.ensure_future(stub.ImportVolume(stalling()))
        await eventually(lambda: any(copies.glob(".*/copy/_data/file")))
        await host.kill_daemon()
        is_killed.set()
        with pytest.raises(Unavailable):
            await call
    await host.start_daemon()
    await eventually(lambda: not any(copies.glob(".*")))
    assert not (copies / "partial").exists()
    await transfer(host, "interrupted", "partial")
    assert (copies / "partial/_data/file").stat().st_size == 3_000_000
