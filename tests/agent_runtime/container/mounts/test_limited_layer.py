"""Real containers whose writable layer has a limit."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio
from lib.runtime.runtime_host import RuntimeHost, runtime_host
from lib.util.timeouts import eventually

from pyswarm.agent_runtime.container.mounts import limited_layer
from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.agent_runtime.kernel.files import loop_device
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [
    pytest.mark.kernel,
    pytest.mark.long,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(bool(limited_layer.missing_support()), reason="the machine lacks loop devices or mkfs.ext4"),
]

MIB = 1 << 20
LIMIT = 16 * MIB
FILL = "cat /dev/zero >> {}"
FILL_INODES = "mkdir /many; i=0; while true > /many/$i; do i=$((i+1)); done"


def loop_devices_of(directory: Path) -> str:
    listed = subprocess.run(["losetup", "--all"], capture_output=True, text=True, check=True).stdout
    return "".join(line for line in listed.splitlines() if directory.name in line)


def allocated_bytes(host: RuntimeHost, name: str) -> int:
    (image,) = (host.paths.containers / name).glob("*.img")
    return image.stat().st_blocks * 512


@pytest_asyncio.fixture(loop_scope="module")
async def node(shared_host: RuntimeHost) -> AsyncIterator[RuntimeHost]:
    yield shared_host
    assert await shared_host.clear() == []
    await eventually(lambda: not loop_devices_of(shared_host.root))


@pytest.fixture
def aborted_layer(tmp_path: Path) -> Iterator[limited_layer.LimitedLayer]:
    """A layer whose journal was aborted by a disk that has room again. Nothing has written to it since."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "disk", tmp_path], check=True)
    record = ContainerRecord("c", pb.ContainerConfig(layer_limit_bytes=LIMIT), Created(0, "", (), {}))
    layer = limited_layer.LimitedLayer(tmp_path, record)
    try:
        (tmp_path / "upper").mkdir()
        layer.mount()
        subprocess.run(["dd", "if=/dev/zero", f"of={tmp_path}/other"], capture_output=True, check=False)
        for number in range(1000):  # more inodes than the part of the journal that has blocks on the disk can take
            (layer.root / f"upper/{number}").touch()
        # This fails only if it has to wait for the commit that it starts, which on one processor may be over by then.
        subprocess.run(["sync", "--file-system", layer.root], capture_output=True, check=False)
        (tmp_path / "other").unlink()
        yield layer
    finally:
        layer.unmount()
        subprocess.run(["umount", "--lazy", tmp_path], check=True)


@pytest.mark.parametrize("limit_bytes", [LIMIT, 100_000_001, 113 * MIB, 1 << 30, 100 << 30])
async def test_a_layer_has_room_for_its_limit_and_takes_little_space(limit_bytes: int, tmp_path: Path) -> None:
    (tmp_path / "upper").mkdir()
    record = ContainerRecord("c", pb.ContainerConfig(layer_limit_bytes=limit_bytes), Created(0, "", (), {}))
    layer = limited_layer.LimitedLayer(tmp_path, record)
    try:
        layer.mount()
        disk = os.statvfs(layer.root)
        assert abs(disk.f_bavail * disk.f_frsize - limit_bytes) <= 16384
        assert disk.f_favail >= disk.f_bavail
        assert layer.image.stat().st_blocks * 512 < 2 * MIB
    finally:
        layer.unmount()


@pytest.mark.parametrize("path", ["/file", "/etc/hosts", "/etc/resolv.conf", "/copy/file"])
async def test_every_writable_path_shares_the_limit(node: RuntimeHost, path: str, layer: Path) -> None:
    copy = to_message(Mount(MountType.IMAGE, f"layers:{layer}", "/copy", writable=True), types.Mount)
    script = f"head -c {4 * LIMIT} /dev/zero | cat >> {path}; failed=$?; stat -c %s {path}; exit $failed"
    await node.start("c", "sh", "-c", script, layer_limit_bytes=LIMIT, mounts=[copy])
    ended, lines = await node.wait("c"), await node.lines("c")
    assert (ended.exit_code, ended.layer_full) == (1, True)
    assert any("No space left on device" in line for line in lines)
    assert LIMIT - MIB < int(next(line for line in lines if line.isdigit())) <= LIMIT
    assert await node.shell(f"head -c {2 * LIMIT} /dev/zero > /file") == (0, [])


async def test_a_failure_with_room_left_is_not_blamed_on_the_layer(node: RuntimeHost) -> None:
    await node.start("c", "sh", "-c", f"head -c {LIMIT // 2} /dev/zero > /file; exit 1", layer_limit_bytes=LIMIT)
    assert not (await node.wait("c")).layer_full


async def test_statistics_and_disk_usage_count_the_files(node: RuntimeHost) -> None:
    script = f"head -c {4 * MIB} /dev/zero > /file; echo written; exec sleep 1000"
    await node.start("c", "sh", "-c", script, layer_limit_bytes=64 * MIB)
    await node.start("plain", "sleep", "1000")
    await node.follow_until("c", "written")
    limited, plain = (await node.stub.GetStats(pb.GetStatsRequest(ids=["c", "plain"]))).stats
    assert (limited.layer.used_bytes // MIB, limited.layer.limit_bytes, limited.layer.is_full) == (4, 64 * MIB, False)
    assert not plain.HasField("layer")
    usage = await node.stub.GetDiskUsage(pb.GetDiskUsageRequest(containers_only=True))
    assert (usage.written["c"], usage.containers["c"] // MIB) == (4 * MIB, 4)


async def test_deleted_files_give_their_space_back_to_the_node(node: RuntimeHost, tmp_path: Path) -> None:
    (tmp_path / "pool").write_bytes(bytes(MIB))
    with loop_device.attached(tmp_path / "pool"):
        pass  # the first free device has had its discards turned off
    script = f"[ -e /file ] && exec rm /file; head -c {12 * MIB} /dev/zero > /file"
    await node.create_standalone("c", "sh", "-c", script, layer_limit_bytes=LIMIT)
    await node.live("c")
    assert allocated_bytes(node, "c") > 12 * MIB
    await node.live("c")
    await eventually(lambda: allocated_bytes(node, "c") < 3 * MIB)


@pytest.mark.parametrize("fill", [FILL.format("/file"), FILL_INODES], ids=["blocks", "inodes"])
async def test_a_full_layer_can_be_read_and_started_again(node: RuntimeHost, fill: str) -> None:
    script = f"if [ -e /note ]; then rm -rf /file /many && echo again > /note; else echo first > /note; {fill}; fi"
    await node.create_standalone("c", "sh", "-c", script, layer_limit_bytes=LIMIT)
    assert (await node.live("c")).layer_full
    assert b"first" in (await node.command("cp", "c:/note", "-"))[1]
    ended = await node.live("c")
    assert (ended.exit_code, ended.layer_full) == (0, False)


async def test_a_copy_beyond_the_limit_does_not_blame_the_node(node: RuntimeHost, tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(b"x" * 2 * LIMIT)
    await node.create_standalone("c", "rm", "/large", layer_limit_bytes=LIMIT)
    status, _, errors = await node.command("cp", str(tmp_path / "large"), "c:/large")
    assert (status, b"no space left in the container's writable layer" in errors) == (1, True), errors
    assert (await node.live("c")).exit_code == 0


async def test_programs_still_find_their_id_in_mountinfo(node: RuntimeHost) -> None:
    _, lines = await node.shell("grep /etc/hostname /proc/self/mountinfo", layer_limit_bytes=LIMIT)
    assert f"/docker/containers/{shown_id('shell')}/hostname" in lines[0]


@pytest.mark.parametrize("limit_bytes", [-1, LIMIT - 1, 1 << 60])
async def test_an_impossible_limit_is_refused(node: RuntimeHost, limit_bytes: int) -> None:
    with pytest.raises(InvalidArgument, match="from 16 MiB"):
        await node.create("c", "true", layer_limit_bytes=limit_bytes)


async def test_a_node_without_mkfs_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limited_layer.shutil, "which", lambda *_, **__: None)
    with pytest.raises(FailedPrecondition, match="apt install e2fsprogs"):
        limited_layer.check_config(LIMIT)


async def test_a_layer_outlives_its_daemon_and_a_shutdown(layer: Path) -> None:
    async with runtime_host(layer) as host:
        script = "echo run >> /runs; wc -l < /runs; exec sleep 1000"
        await host.create_standalone("c", "sh", "-c", script, layer_limit_bytes=LIMIT, stop_signal="KILL")
        await host.start_in("c")
        await host.follow_until("c", "1")
        await host.kill_daemon()
        await host.start_daemon()
        await host.stop("c")
        await host.start_in("c")
        await host.follow_until("c", "2")
        await host.kill_daemon(signal.SIGTERM)

        command = ("-m", "pyswarm.agent_runtime.main", "--root", str(host.root), "--end-containers", "5")
        assert await (await asyncio.create_subprocess_exec(sys.executable, *command)).wait() == 0
        await eventually(lambda: not loop_devices_of(host.root))

        await host.start_daemon()
        assert b"run\nrun\n" in (await host.command("cp", "c:/runs", "-"))[1]


async def test_a_layer_recovers_from_a_full_disk_at_the_next_start(layer: Path) -> None:
    async with runtime_host(layer) as host:
        await host.kill_daemon()
        disk = host.paths.containers
        await asyncio.to_thread(subprocess.run, ["mount", "-t", "tmpfs", "-o", "size=8m", "disk", disk], check=True)
        try:
            await host.start_daemon()
            (disk / ".other").write_bytes(bytes(4 * MIB))
            script = """[ -e /note ] && exec cp /note /copy; echo first | dd of=/note conv=fsync
                dd if=/dev/zero of=/file bs=1M count=12 conv=fsync"""
            await host.create_standalone("c", "sh", "-c", script, layer_limit_bytes=LIMIT)
            assert (await host.live("c")).exit_code == 1
            (disk / ".other").unlink()
            assert (await host.live("c")).exit_code == 0
        finally:
            await host.remove("c", force=True)
            await asyncio.to_thread(subprocess.run, ["umount", "--lazy", disk], check=True)


async def test_a_layer_recovers_before_any_write_has_failed(aborted_layer: limited_layer.LimitedLayer) -> None:
    aborted_layer.mount()
    assert (aborted_layer.root / "upper/note").write_text("written") == 7


async def test_a_layer_recovers_once_its_last_container_has_let_go(aborted_layer: limited_layer.LimitedLayer) -> None:
    with pytest.raises(OSError, match=r"Read-only|Input/output"):
        (aborted_layer.root / "upper/note").touch()
    release = threading.Timer(0.3, os.close, [os.open(aborted_layer.root, os.O_RDONLY)])
    release.start()
    try:
        aborted_layer.mount()
    finally:
        release.join()
    assert (aborted_layer.root / "upper/note").write_text("written") == 7
