"""The volumes of standalone containers: anonymous ones, `volumes_from`, and subpaths."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


def volume(target: str, source: str = "", subpath: str = "") -> types.Mount:
    return types.Mount(type=types.VOLUME, source=source, target=target, subpath=subpath)


async def listed(host: RuntimeHost) -> dict[str, pb.Volume]:
    return {each.name: each for each in (await host.stub.ListVolumes(pb.ListVolumesRequest())).volumes}


async def remove_with_volumes(host: RuntimeHost, name: str) -> None:
    await host.stub.RemoveContainer(pb.RemoveContainerRequest(id=name, with_volumes=True))


@pytest_asyncio.fixture(loop_scope="module")
async def host(shared_host: RuntimeHost) -> AsyncIterator[RuntimeHost]:
    yield shared_host
    await shared_host.clear()
    for name in await listed(shared_host):
        await shared_host.stub.RemoveVolume(pb.RemoveVolumeRequest(name=name))


async def test_an_anonymous_volume_is_there_and_filled_before_the_start_and_outlives_its_container(
    host: RuntimeHost,
) -> None:
    (mount,) = (await host.create_standalone("c", "true", mounts=[volume("/etc")])).mounts
    assert (len(mount.mount.source), mount.anonymous, mount.driver) == (64, True, "local")
    assert Path(mount.directory, "passwd").exists()
    assert (await listed(host))[mount.mount.source].containers == ["c"]
    await host.remove("c")
    left = (await listed(host))[mount.mount.source]
    assert (left.anonymous, left.containers, left.directory) == (True, [], mount.directory)


async def test_anonymous_volumes_go_with_the_last_container_that_has_them_and_named_ones_stay(
    host: RuntimeHost,
) -> None:
    await host.create_standalone("first", "sh", "-c", "echo hi > /a/f", mounts=[volume("/a"), volume("/b", "named")])
    await host.live("first")
    await host.create_standalone("second", "sh", "-c", "cat /a/f; touch /b/g 2>&-", volumes_from=["first:ro"])
    await remove_with_volumes(host, "first")
    assert ((await host.live("second")).exit_code, await host.lines("second")) == (1, ["hi"])
    await remove_with_volumes(host, "second")
    assert list(await listed(host)) == ["named"]


async def test_a_named_mount_overrides_volumes_from_which_overrides_an_anonymous_volume(
    host: RuntimeHost,
) -> None:
    await host.create_standalone("first", "true", mounts=[volume("/a", "their-a"), volume("/b", "their-b")])
    second = await host.create_standalone(
        "second", "true", mounts=[volume("/a", "mine"), volume("/b")], volumes_from=["first"]
    )
    assert {each.mount.target: each.mount.source for each in second.mounts} == {"/a": "mine", "/b": "their-b"}


async def test_a_tasks_volumes_are_taken_over_and_its_secrets_are_not(host: RuntimeHost) -> None:
    secret = types.Mount(type=types.BIND, source=f"{host.paths.run}/secrets/task/key", target="/run/secrets/key")
    task = await host.create("task", "true", mounts=[volume("/a"), secret])
    (taken,) = (await host.create_standalone("backup", "true", volumes_from=["task"])).mounts
    assert (taken.mount.target, taken.directory) == ("/a", task.mounts[0].directory)


async def test_a_failed_create_leaves_no_volume(host: RuntimeHost) -> None:
    with pytest.raises(NotFound, match="absent"):
        await host.create_standalone("c", "true", mounts=[volume("/a")], volumes_from=["absent"])
    with pytest.raises(InvalidArgument, match="invalid mode: z"):
        await host.create_standalone("c", "true", mounts=[volume("/a")], volumes_from=["c:z"])
    with pytest.raises(InvalidArgument, match="no command specified"):
        await host.create_standalone("c", mounts=[volume("/a")], no_entrypoint=True)
    assert await listed(host) == {}


async def test_a_subpath_is_mounted_alone_and_has_to_be_in_the_volume(host: RuntimeHost) -> None:
    script = "mkdir /v/part && echo hi > /v/part/f && ln -s .. /v/up"
    assert await host.shell(script, mounts=[volume("/v", "whole")]) == (0, [])
    assert await host.shell("cat /p/f", mounts=[volume("/p", "whole", "part")]) == (0, ["hi"])
    for subpath, why in (("missing", "No such file"), ("up", "escapes the volume")):
        await host.create_standalone(subpath, "true", mounts=[volume("/p", "whole", subpath)])
        with pytest.raises(FailedPrecondition, match=why):
            await host.start_in(subpath)


async def test_a_volume_that_is_created_without_a_name_gets_one(host: RuntimeHost) -> None:
    made = await host.stub.CreateVolume(pb.CreateVolumeRequest(anonymous=True))
    assert (len(made.name), made.anonymous) == (64, True)
