"""Volumes that are file systems of their own, on this kernel: shared by containers, and gone after the last one."""

from pathlib import Path

import pytest
from lib.runtime.runtime_host import RuntimeHost, runtime_host

from pyswarm.proto.errors import AlreadyExists, FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.asyncio(loop_scope="module"), pytest.mark.long]

TMPFS = {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,mode=0750"}


def volume(name: str, options: dict[str, str], target: str = "/data") -> types.Mount:
    return types.Mount(type=types.VOLUME, source=name, target=target, volume=types.VolumeSpec(options=options))


def mounted(host: RuntimeHost) -> list[str]:
    lines = Path("/proc/self/mountinfo").read_text().splitlines()
    return [line for line in lines if str(host.paths.volumes) in line]


async def test_containers_share_a_tmpfs_that_outlives_the_daemon_and_ends_with_the_last(layer: Path) -> None:
    async with runtime_host(layer) as host:
        shared = [volume("shared", TMPFS)]
        await host.start("first", "sh", "-c", "echo here > /data/x; echo wrote; exec sleep 1000", mounts=shared)
        await host.follow_until("first", "wrote")
        script = "cat /data/x; df -k /data | tail -1 | tr -s ' ' | cut -d' ' -f2; stat -c %a /data"
        assert await host.shell(script, mounts=shared) == (0, ["here", "1024", "750"])
        await host.kill_daemon()
        await host.start_daemon()
        assert len(mounted(host)) == 1
        assert await host.shell("cat /data/x", mounts=shared) == (0, ["here"])
        with pytest.raises(FailedPrecondition, match="in use by first"):
            await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="shared"))
        await host.stop("first", 0)
        await host.remove("first")  # which waits for what is cleared up after the end
        assert not mounted(host)
        await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="shared"))


async def test_a_directory_of_the_node_is_a_volume_and_what_is_in_it_stays(layer: Path, tmp_path: Path) -> None:
    async with runtime_host(layer) as host:
        options = {"type": "none", "device": str(tmp_path / "own"), "o": "bind"}
        request = pb.CreateVolumeRequest(name="own", options=options)
        assert (await host.stub.CreateVolume(request)).options == options
        with pytest.raises(AlreadyExists, match="with different options"):
            await host.stub.CreateVolume(pb.CreateVolumeRequest(name="own", options=TMPFS))
        by_name = [types.Mount(type=types.VOLUME, source="own", target="/etc")]
        with pytest.raises(FailedPrecondition, match=r"volume own: cannot mount .*/own: No such file") as refused:
            await host.shell("true", mounts=by_name)
        assert "Create the directory on this node first" in refused.value.message
        await host.remove("shell")
        (tmp_path / "own").mkdir()
        inside = await host.shell("stat -c '%a %u' /etc; ls -A /etc | sort")
        assert await host.shell("stat -c '%a %u' /etc; ls -A /etc | sort", mounts=by_name) == inside
        assert (tmp_path / "own/passwd").exists()
        assert not mounted(host)
        await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="own"))
        assert (tmp_path / "own/passwd").exists()


async def test_the_kernels_error_for_a_wrong_option_is_reported(layer: Path) -> None:
    async with runtime_host(layer) as host:
        wrong = [volume("wrong", TMPFS | {"o": "size=many"})]
        with pytest.raises(FailedPrecondition, match=r"cannot mount tmpfs tmpfs: Invalid argument \(.*size"):
            await host.shell("true", mounts=wrong)
        unknown = [volume("unknown", {"type": "nosuchfs", "device": "x"})]
        await host.remove("shell")
        with pytest.raises(FailedPrecondition, match="cannot mount nosuchfs x: No such device") as refused:
            await host.shell("true", mounts=unknown)
        assert "modprobe nosuchfs" in refused.value.message
