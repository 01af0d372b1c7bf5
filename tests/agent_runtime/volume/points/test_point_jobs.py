"""The job POINT in a real runtime daemon, with containers that write the volumes."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from lib.runtime.runtime_host import RuntimeHost
from lib.util.timeouts import eventually

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import types_pb2 as types
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeDataStub

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture
def host(shared_host: RuntimeHost) -> RuntimeHost:
    return shared_host


async def create(host: RuntimeHost, id: str, script: str, *volumes: str) -> None:
    mounts = [types.Mount(type=types.VOLUME, source=name, target=f"/{name}") for name in volumes]
    await host.create_standalone(id, "sh", "-c", script, mounts=mounts)


async def take(host: RuntimeHost, *volumes: pb.JobVolume, **fields: Any) -> pb.VolumeJobResult:
    job = pb.VolumeJob(id="job", operation_id="op", action=pb.VolumeJob.POINT, volumes=volumes, **fields)
    return await run(host, job)


async def run(host: RuntimeHost, job: pb.VolumeJob) -> pb.VolumeJobResult:
    async with open_unix_channel(host.paths.runtime_socket) as channel:
        result: pb.VolumeJobResult = await VolumeDataStub(channel).RunVolumeJob(job)
    return result


def copied(host: RuntimeHost, copy_id: str) -> Path:
    return host.paths.runtime / "volume-copies" / copy_id / "_data"


async def test_two_volumes_are_copied_at_one_moment_and_one_that_is_too_large_is_left_out(host: RuntimeHost) -> None:
    script = "head -c 3000000 /dev/zero > /big/file; while :; do echo >> /log/rows; echo >> /table/rows; done"
    await create(host, "busy", script, "log", "table", "big")
    await host.start_in("busy")
    await eventually((host.paths.runtime / "volumes/table/_data/rows").exists)

    names = ("log", "table", "big")
    result = await take(host, *(pb.JobVolume(name=name, copy_id=f"of-{name}", limit_bytes=2 << 20) for name in names))
    log, table = ((copied(host, f"of-{name}") / "rows").stat().st_size for name in names[:2])
    assert (log - table in (0, 1), result.pause_seconds > 0) == (True, True)
    assert ["limit of 2MiB" in volume.omission for volume in result.volumes] == [False, False, True]
    assert not copied(host, "of-big").exists()

    for _ in range(2):  # a job may be repeated
        await take(host, pb.JobVolume(name="log", copy_id="new", new_name="log2"), labels={"stack": "try"})
    assert (host.paths.runtime / "volumes/log2/_data/rows").stat().st_size >= log
    await host.remove("busy", force=True)


async def test_a_conversion_is_copied_after_the_old_container_and_before_the_new_one(host: RuntimeHost) -> None:
    await create(host, "old", "echo last row > /db/file", "db")
    await create(host, "new", "echo converted > /db/file", "db")
    await host.live("old")

    marker = copied(host, "between") / "file"
    guard = asyncio.create_task(take(host, pb.JobVolume(name="db", copy_id="between"), former_task_ids=["old"]))
    assert not (await asyncio.wait([guard], timeout=1))[0], "it must wait for the next container"
    await host.live("new")
    await guard
    assert marker.read_text() == "last row\n"

    with pytest.raises(FailedPrecondition, match="another container"):
        await take(host, pb.JobVolume(name="db", copy_id="late"), former_task_ids=["old"])


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_conversion_is_not_undone_after_a_standalone_container_has_written(host: RuntimeHost, is_removed):
    name = f"shop{is_removed:d}"
    mounts = [types.Mount(type=types.VOLUME, source=name, target="/data")]
    for id, labels in (("v1", {TASK_LABEL: "v1"}), ("v2", {TASK_LABEL: "v2"}), ("user", {})):
        await host.create_standalone(f"{name}-{id}", "sh", "-c", "echo >> /data/file", mounts=mounts, labels=labels)
    await host.live(f"{name}-v1")
    guard = asyncio.create_task(take(host, pb.JobVolume(name=name, copy_id=name), former_task_ids=["v1"]))
    assert not (await asyncio.wait([guard], timeout=1))[0], "it must wait for the next container"
    await host.live(f"{name}-v2")
    await guard

    volume = pb.JobVolume(name=name, copy_id=f"{name}-back", source_copy_id=name)
    job = pb.VolumeJob(id="fetch", operation_id="op", action=pb.VolumeJob.FETCH, volumes=[volume], skips_unchanged=True)
    await run(host, job)
    await host.live(f"{name}-user")
    if is_removed:
        await host.remove(f"{name}-user")
    with pytest.raises(FailedPrecondition, match="standalone container"):
        await run(host, job)


async def test_no_conversion_is_copied_if_the_old_container_restarts_and_writes_on(host: RuntimeHost) -> None:
    await create(host, "sidecar", "echo row >> /queue/file", "queue")
    await host.live("sidecar")

    guard = asyncio.create_task(take(host, pb.JobVolume(name="queue", copy_id="early"), former_task_ids=["sidecar"]))
    assert not (await asyncio.wait([guard], timeout=1))[0], "it must wait for the next container"
    await host.live("sidecar")
    with pytest.raises(FailedPrecondition, match="old version was still running"):
        await guard
