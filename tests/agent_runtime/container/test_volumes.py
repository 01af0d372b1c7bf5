"""Volumes: directories that outlive containers, and begin with what the first one's image has."""

import asyncio
import shutil
from pathlib import Path

import pytest
from lib.runtime.runtime_host import RuntimeHost, runtime_host

from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture
def host(shared_host: RuntimeHost) -> RuntimeHost:
    return shared_host


def volume(name: str, target: str = "/data", **more: bool) -> types.Mount:
    return types.Mount(type=types.VOLUME, source=name, target=target, **more)


async def names(host: RuntimeHost) -> list[str]:
    answer = await host.stub.ListVolumes(pb.ListVolumesRequest())
    return [each.name for each in answer.volumes]


async def test_what_one_container_writes_another_reads_until_the_volume_is_removed(host: RuntimeHost) -> None:
    assert await host.shell("echo kept > /data/file", mounts=[volume("kept")]) == (0, [])
    assert await host.shell("cat /data/file", mounts=[volume("kept", read_only=True)]) == (0, ["kept"])
    assert "kept" in await names(host)
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="kept"))
    assert "kept" not in await names(host)
    assert await host.shell("ls -A /data", mounts=[volume("kept", no_copy=True)]) == (0, [])
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="kept"))


async def test_a_new_volume_is_populated_from_the_image_with_its_owners(host: RuntimeHost) -> None:
    inside = await host.shell("stat -c '%n %a %u' /etc /etc/passwd; ls -A /etc | sort")
    copied = await host.shell(
        "cd /; stat -c '%n %a %u' /etc /etc/passwd; ls -A /etc | sort", mounts=[volume("etc", "/etc")]
    )
    assert copied == inside
    assert await host.shell("rm /etc/passwd", mounts=[volume("etc", "/etc")]) == (0, [])
    assert await host.shell("test -e /etc/passwd || echo gone", mounts=[volume("etc", "/etc")]) == (0, ["gone"])
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="etc"))


async def test_a_still_empty_volume_is_populated_from_the_next_image(host: RuntimeHost) -> None:
    script = (
        "ls -A /data; echo waits; until test -e /data/passwd; do sleep 0.05; done; stat -c %a /data; exec sleep 1000"
    )
    await host.start("before", "sh", "-c", script, mounts=[volume("late")])
    await host.follow_until("before", "waits")
    assert await host.shell("test -s /etc/passwd && echo there", mounts=[volume("late", "/etc")]) == (0, ["there"])
    (_, (mode,)) = await host.shell("stat -c %a /etc")
    assert await host.follow_until("before", mode) == ["waits", mode], "who has it mounted sees the same directory"
    await host.remove("before", force=True)
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="late"))


async def test_containers_that_start_together_share_one_volume(host: RuntimeHost) -> None:
    mounts = [volume("together", "/etc")]
    await asyncio.gather(*(host.run(f"by-{n}", "touch", f"/etc/by-{n}", mounts=mounts) for n in range(4)))
    found = await host.shell("ls /etc/by-* | wc -l", mounts=mounts)
    assert found == (0, ["4"])
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="together"))


async def test_a_file_can_be_mounted_on_a_dangling_link_of_the_image(layer: Path, tmp_path: Path) -> None:
    image, zone = tmp_path / "image", tmp_path / "zone"
    shutil.copytree(layer, image, symlinks=True)
    (image / "etc/localtime").symlink_to("/usr/share/zoneinfo/Etc/UTC")
    zone.write_text("zone")
    mount = types.Mount(type=types.BIND, source=str(zone), target="/etc/localtime")
    async with runtime_host(image) as own:
        assert await own.shell("cat /etc/localtime", mounts=[mount]) == (0, ["zone"])


async def test_an_anonymous_volume_is_removed_with_its_container(host: RuntimeHost) -> None:
    before = await names(host)
    assert await host.shell("touch /a/x /b/y; ls /a /b", mounts=[volume("", "/a"), volume("", "/b")]) == (
        0,
        ["/a:", "x", "", "/b:", "y"],
    )
    assert await names(host) == before
    assert not any(host.paths.containers.glob("[!.]*/volumes"))


async def test_a_read_only_container_gets_the_images_declared_volumes(host: RuntimeHost) -> None:
    (_, etc) = await host.shell("stat -c '%a %u' /etc; ls /etc | wc -l")
    script = "echo kept > /data/x; cat /data/x; stat -c '%a %u' /etc; ls /etc | wc -l; touch /x || echo refused"
    await host.start("db", "sh", "-c", f"{script}; exec sleep 1000", image="database", read_only=True)
    assert (await host.follow_until("db", "refused"))[:3] == ["kept", *etc]
    volumes = (await host.stub.ListVolumes(pb.ListVolumesRequest())).volumes
    (data, copied) = [volume for volume in volumes if volume.containers == ["db"]]
    assert (data.target, copied.target) == ("/data", "/etc")
    assert (Path(data.directory) / "x").read_text() == "kept\n"
    usage = await host.stub.GetDiskUsage(pb.GetDiskUsageRequest())
    assert usage.volumes[data.name] == len("kept\n")
    with pytest.raises(FailedPrecondition, match="in use by db"):
        await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name=data.name))
    await host.remove("db", force=True)
    assert not {data.name, copied.name} & set(await names(host))
    assert not Path(data.directory).exists()


async def test_a_mount_overrides_a_declared_volume(host: RuntimeHost) -> None:
    assert await host.shell("echo mine > /data/x", mounts=[volume("mine")], image="database") == (0, [])
    assert await host.shell("cat /data/x", mounts=[volume("mine")]) == (0, ["mine"])
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="mine"))


async def test_a_volume_in_use_is_not_removed(host: RuntimeHost) -> None:
    await host.create("holder", "true", mounts=[volume("held")])
    with pytest.raises(FailedPrecondition, match="in use by holder"):
        await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="held"))
    await host.remove("holder")
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="held"))
    with pytest.raises(NotFound, match="no such volume"):
        await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="held"))


@pytest.mark.parametrize("name", ["../../etc", "/etc", ".hidden", "a/b", "x"])
async def test_a_name_is_never_a_path(host: RuntimeHost, name: str) -> None:
    with pytest.raises(InvalidArgument, match="invalid volume name"):
        await host.create("bad", "true", mounts=[volume(name)])
    with pytest.raises(InvalidArgument, match="invalid volume name"):
        await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name=name))


async def test_a_volume_on_a_file_of_the_image_is_refused(host: RuntimeHost) -> None:
    with pytest.raises(FailedPrecondition, match="the image has a file there"):
        await host.shell("true", mounts=[volume("file", "/etc/passwd")])
    await host.clear()
