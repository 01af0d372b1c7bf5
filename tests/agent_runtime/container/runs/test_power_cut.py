"""A restartable container outlives its daemon and a power cut, on a real file system that loses what was not synced."""

import asyncio
import subprocess
from pathlib import Path

import pytest
from lib.runtime.attach_client import attached
from lib.runtime.runtime_host import RuntimeHost, runtime_host

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long]

HOST_OF_ITS_OWN = (
    *("unshare", "--fork", "--pid", "--mount", "--net", "--uts", "--ipc", "--mount-proc"),
    *("--propagation", "private", "--kill-child"),
)
# The journal is written only when somebody asks for it.
ON_ITS_DISK = 'mount -o loop,commit=600 "$0" "$1" && shift && exec "$@"'
WRITES = """
if [ -e /kept ]; then cat /kept /v/kept; grep -c ^root: /etc/passwd; exit 0; fi
echo layer | dd of=/kept conv=fsync 2>/dev/null; echo volume | dd of=/v/kept conv=fsync 2>/dev/null
echo synced; exec sleep 1000
"""


def run(*words: str | Path) -> None:
    subprocess.run(words, check=True, capture_output=True, timeout=60)


async def boot(host: RuntimeHost, disk: Path) -> None:
    spawner = host.spawner_pid()
    await host.kill_daemon()
    if spawner is not None:
        await host.gone(spawner)
    host.prefix = (*HOST_OF_ITS_OWN, "sh", "-c", ON_ITS_DISK, str(disk), str(host.paths.runtime))
    await host.start_daemon()


@pytest.mark.skipif(not Path("/dev/loop-control").exists(), reason="the kernel lacks loop devices")
@pytest.mark.parametrize("limit_bytes", [0, 16 << 20], ids=["unlimited", "limited layer"])
async def test_synced_data_survives_a_power_cut(layer: Path, tmp_path: Path, limit_bytes: int) -> None:
    before, after = tmp_path / "before", tmp_path / "after"
    await asyncio.to_thread(run, "mkfs.ext4", "-q", before, "32M")
    async with runtime_host(layer, prefix=HOST_OF_ITS_OWN) as host:
        await boot(host, before)
        mounts = [types.Mount(type=types.VOLUME, target=target) for target in ("/v", "/etc")]
        await host.create_standalone("c", "sh", "-c", WRITES, mounts=mounts, layer_limit_bytes=limit_bytes)
        await host.stub.RenameContainer(pb.RenameContainerRequest(id="c", name="renamed"))
        await host.start_in("c")
        await host.follow_until("c", "synced")
        waiting = await host.create_standalone("waiting", "true")
        # What the device has been given is all that a power cut leaves.
        await asyncio.to_thread(run, "cp", "--sparse=always", before, after)
        await boot(host, after)

        found = await host.get("c")
        assert (found.state, found.exit_code, found.config.name) == (pb.STOPPED, 255, "renamed")
        assert "the machine went down" in found.error
        assert await host.get("waiting") == waiting
        assert all(each.anonymous for each in (await host.stub.ListVolumes(pb.ListVolumesRequest())).volumes)
        assert (await host.live("c")).exit_code == 0
        assert (await host.lines("c"))[-3:] == ["layer", "volume", "1"]


async def test_the_next_daemon_knows_all_of_a_second_run_and_of_a_failed_start(host: RuntimeHost) -> None:
    await host.create_standalone(
        "c", "sh", "-c", "trap 'echo term' TERM; echo up; while :; do read x; echo $x; done", open_stdin=True
    )
    await host.start_in("c")
    await host.stop("c", grace_seconds=0)
    await host.start_in("c", extra_hosts=["db:10.0.0.2"])
    await host.kill("c", "TERM")
    await host.create_standalone("failed", "/missing")
    with pytest.raises(FailedPrecondition):
        await host.start_in("failed")
    before = [await host.get(name) for name in ("c", "failed")]
    await host.kill_daemon()
    await host.start_daemon()
    assert [await host.get(name) for name in ("c", "failed")] == before
    async with attached(host, "c") as one:
        one.write_stdin(b"again\n")
        await one.until(b"again\n")
