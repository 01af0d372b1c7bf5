"""Tests of volumes on the servers of `serve.sh`. Runs on user-mode Linux, started by test_network_volumes.py."""

import asyncio
import os
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from lib.images.busybox import make_rootfs
from lib.runtime.runtime_host import RuntimeHost, runtime_host

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.vm, pytest.mark.asyncio(loop_scope="module")]

SERVED = Path("/run/served")
LOGIN = "username=alice,password=s3cret=x,,y"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def daemon(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RuntimeHost]:
    layer = make_rootfs(tmp_path_factory.mktemp("layer"))
    (layer / "seeded/below").mkdir(parents=True)
    (layer / "seeded/below/seed").write_text("seed\n")
    (layer / "seeded/link").symlink_to("below/seed")
    os.chown(layer / "seeded/below", 70, 70)
    (layer / "empty").mkdir()
    os.chown(layer / "empty", 70, 70)
    async with runtime_host(layer) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def host(daemon: RuntimeHost) -> AsyncIterator[RuntimeHost]:
    """Each test finds the servers' directories empty, and leaves nothing mounted."""
    subprocess.run(["find", SERVED, "-mindepth", "2", "-delete"], check=True)
    yield daemon
    assert await daemon.clear() == []
    for each in (await daemon.stub.ListVolumes(pb.ListVolumesRequest())).volumes:
        await daemon.stub.RemoveVolume(pb.RemoveVolumeRequest(name=each.name))


def volume(kind: str, device: str, o: str, target: str = "/data", *, no_copy: bool = False) -> list[types.Mount]:
    spec = types.VolumeSpec(options={"type": kind, "device": device, "o": o})
    return [types.Mount(type=types.VOLUME, source="shared", target=target, volume=spec, no_copy=no_copy)]


@pytest.mark.parametrize(
    ("kind", "device", "o", "served"),
    [
        ("nfs", ":/open", "addr=127.0.0.1,nfsvers=4,rw", "open"),
        ("nfs", "localhost:/open", "nfsvers=4.1,hard,noatime,rsize=8192,timeo=14,intr,_netdev", "open"),
        ("nfs4", "127.0.0.1:/open", "", "open"),
        ("nfs4", "127.0.0.1:/open", "defaults,bg,async,minorversion=0", "open"),
        ("nfs", "[::1]:/open", "vers=4.2", "open"),
        ("nfs", ":/run/served/open", "addr=127.0.0.1,nolock,soft,rw", "open"),
        ("nfs", ":/run/served/open", "addr=127.0.0.1,rw", "open"),
        ("nfs", ":/squashed", "addr=127.0.0.1,vers=4", "squashed"),
        ("cifs", "//127.0.0.1/private", LOGIN, "private"),
        ("cifs", "//localhost/private", f"addr=localhost,{LOGIN},vers=3.0,file_mode=0777,dir_mode=0777", "private"),
        ("smb3", "//127.0.0.1/private", f"{LOGIN},uid=1000,gid=1000,iocharset=utf8,rw,noperm,nobrl", "private"),
        ("cifs", "//127.0.0.1/guest", "guest", "guest"),
        ("cifs", "//127.0.0.1/guest", "username=guest,password=", "guest"),
    ],
)
async def test_what_a_container_writes_is_on_the_server_and_stays_when_the_volume_goes(
    host: RuntimeHost, kind: str, device: str, o: str, served: str
) -> None:
    assert await host.shell("echo here > /data/x; cat /data/x", mounts=volume(kind, device, o)) == (0, ["here"])
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="shared"))
    assert (SERVED / served / "x").read_text() == "here\n"


@pytest.mark.parametrize(
    ("kind", "device", "o"), [("nfs4", "localhost:/open", ""), ("cifs", "//localhost/private", f"{LOGIN},mfsymlinks")]
)
async def test_an_empty_volume_is_populated_from_the_image(host: RuntimeHost, kind: str, device: str, o: str) -> None:
    found = await host.shell("cat /seeded/link; ls -A /seeded", mounts=volume(kind, device, o, "/seeded"))
    assert found == (0, ["seed", "below", "link"])


@pytest.mark.parametrize(
    ("kind", "device", "o"),
    [("nfs4", "localhost:/squashed", ""), ("nfs4", "localhost:/closed", ""), ("cifs", "//localhost/private", LOGIN)],
)
async def test_a_volume_that_cannot_be_populated_stays_empty_and_gives_a_remedy(
    host: RuntimeHost, kind: str, device: str, o: str
) -> None:
    assert await host.shell("ls -A /empty", mounts=volume(kind, device, o, "/empty")) == (0, [])
    with pytest.raises(FailedPrecondition) as refused:
        await host.shell("true", mounts=volume(kind, device, o, "/seeded"))
    assert "nocopy" in refused.value.message
    await host.remove("shell")
    assert await host.shell("ls -A /seeded", mounts=volume(kind, device, o, "/seeded", no_copy=True)) == (0, [])


@pytest.mark.parametrize(("device", "o"), [("localhost:/readonly", ""), ("localhost:/open", "ro")])
async def test_an_unwritable_volume_stays_empty(host: RuntimeHost, device: str, o: str) -> None:
    assert await host.shell("ls -A /seeded", mounts=volume("nfs4", device, o, "/seeded")) == (0, [])


@pytest.mark.parametrize(
    ("kind", "device", "o", "told"),
    [
        ("nfs4", "localhost:/nothing", "", "the server has no such path"),
        ("nfs", "localhost:/nothing", "nolock", "a path that is exported"),
        ("nfs4", "localhost:/open", "nfsvers=9", "Correct the volume's options"),
        ("nfs4", "localhost:/open", "colour=red", "colour"),
        ("nfs4", "localhost:/open", "port=9", "Check that"),
        ("cifs", "//localhost/private", "username=alice,password=s3cret-not", "correct the user and password"),
        ("cifs", "//localhost/nothing", LOGIN, "the server has no such path"),
        ("cifs", "//localhost/private", f"{LOGIN},port=9", "Check that the server is running"),
        ("cifs", "//localhost/private", "credentials=/etc/nothing", "credentials files are not supported"),
    ],
)
async def test_a_mount_error_gives_a_remedy_and_no_password(
    host: RuntimeHost, kind: str, device: str, o: str, told: str
) -> None:
    with pytest.raises(FailedPrecondition, match=told) as refused:
        await host.shell("true", mounts=volume(kind, device, o))
    assert "s3cret" not in refused.value.message + host.log()


async def test_an_unreachable_server_blocks_nothing_else(host: RuntimeHost) -> None:
    await host.start("user", "sleep", "1000", mounts=volume("nfs4", "localhost:/open", ""))
    subprocess.run(["rpc.nfsd", "0"], check=True)
    try:
        await host.kill_daemon()
        await host.start_daemon()
        assert await host.shell("echo free") == (0, ["free"])
        assert len((await host.stub.ListVolumes(pb.ListVolumesRequest(), timeout=20)).volumes) == 1
        await host.stub.GetDiskUsage(pb.GetDiskUsageRequest(), timeout=20)
        await host.stop("user", 0)
        await host.remove("user")
    finally:
        subprocess.run(["rpc.nfsd", "2"], check=True)


async def test_containers_waiting_for_an_unreachable_server_do_not_block_other_starts(host: RuntimeHost) -> None:
    """The kernel answers `stat` from its cache for a while, as if the server were there."""
    shared = volume("nfs4", "localhost:/open", "actimeo=600")
    await host.start("user", "sh", "-c", "echo x > /data/x; stat /data; echo wrote; sleep 1000", mounts=shared)
    await host.follow_until("user", "wrote")
    subprocess.run(["rpc.nfsd", "0"], check=True)
    async with asyncio.TaskGroup() as group:
        try:
            for number in range(8):
                await host.create(f"late{number}", "true", mounts=shared)
            starts = [group.create_task(refusal_of(host, f"late{number}")) for number in range(8)]
            await asyncio.wait(starts, timeout=3)
            async with asyncio.timeout(15):
                assert await host.shell("echo free") == (0, ["free"])
            assert all("was not mounted within" in error for error in await asyncio.gather(*starts))
        finally:
            subprocess.run(["rpc.nfsd", "2"], check=True)


async def refusal_of(host: RuntimeHost, name: str) -> str:
    try:
        await host.stub.StartContainer(pb.ContainerId(id=name), timeout=90)
    except FailedPrecondition as error:
        return error.message
    return ""
