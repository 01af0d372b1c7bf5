"""Cluster volumes in the containers of a real daemon."""

import asyncio
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest
from lib.runtime.runtime_host import RuntimeHost
from lib.volumes.pool import job_volume, pool_job

from pyswarm.agent_runtime.pool.mounts import PoolMounts
from pyswarm.agent_runtime.pool.storage import PoolFile
from pyswarm.agent_runtime.volume import plugins
from pyswarm.agent_runtime.volume.declared import mounts_of
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.proto.errors import InvalidArgument, SwarmError, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types
from pyswarm.proto.v1.volume_jobs_pb2 import InspectPoolRequest
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob as Job

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

CREATE_SUBVOLUME = """
#include <fcntl.h>
#include <linux/btrfs.h>
#include <stdio.h>
#include <sys/ioctl.h>
int main(void) {
    struct btrfs_ioctl_vol_args arguments = {.name = "nested"};
    struct btrfs_ioctl_fs_info_args info = {0};
    int volume = open("/data", O_RDONLY);
    if (ioctl(volume, BTRFS_IOC_SUBVOL_CREATE, &arguments)) perror("create");
    return ioctl(volume, BTRFS_IOC_FS_INFO, &info);
}
"""


def task(name: str, target: str = "/data", **fields: Any) -> dict[str, Any]:
    mount = types.Mount(type=types.VOLUME, source=name, target=target, volume={"driver": "cluster"}, **fields)
    return {"mounts": [mount], "labels": {TASK_LABEL: "task"}}


async def run_job(host: RuntimeHost, action: Any, name: str, **fields: Any) -> Any:
    return await host.volume_data.RunVolumeJob(pool_job(action, job_volume(name, **fields)))


async def create(host: RuntimeHost, name: str) -> Path:
    await run_job(host, Job.CREATE, name)
    await run_job(host, Job.ACTIVATE, name)
    return host.paths.runtime / f"pool/volumes/{name}-id/copies/c1"


async def test_a_task_starts_only_with_an_active_unsealed_copy(shared_host: RuntimeHost) -> None:
    host = shared_host
    with pytest.raises(SwarmError, match="no active copy"):
        await host.start("early", "true", **task("db"))
    await create(host, "db")
    await host.start("writer", "sleep", "1000", **task("db"))
    assert (await run_job(host, Job.SNAPSHOT, "db", copy_id="s1")).pause_seconds > 0
    for action in (Job.SEAL, Job.RETIRE, Job.DESTROY):
        with pytest.raises(Unavailable, match="running container writer"):
            await run_job(host, action, "db")
    await host.remove("writer", force=True)
    await host.create("late", "true", **task("db"))
    await run_job(host, Job.SEAL, "db")
    with pytest.raises(SwarmError, match="while it is being moved"):
        await host.stub.StartContainer(pb.ContainerId(id="late"))
    assert not (host.paths.volumes / "db").exists()


async def test_a_created_container_gets_the_copy_that_is_active_at_its_start(shared_host: RuntimeHost) -> None:
    host = shared_host
    old = await create(host, "restored")
    await host.create("waiting", "touch", "/data/new", **task("restored"))
    await run_job(host, Job.FETCH, "restored", copy_id="c2", source_copy_id="c1")
    await run_job(host, Job.ACTIVATE, "restored", copy_id="c2", epoch=2)
    await host.stub.StartContainer(pb.ContainerId(id="waiting"))
    await host.wait("waiting")
    assert list(old.parent.glob("*/new")) == [old.parent / "c2/new"]


async def test_image_files_fs_group_and_subpaths_apply(shared_host: RuntimeHost) -> None:
    copy = await create(shared_host, "files")
    (copy / ".new-pyswarm-image/partial").mkdir(parents=True)
    assert await shared_host.shell("ls /bin/sh", **task("files", "/bin")) == (0, ["/bin/sh"])
    config = task("files", subpath="a/b", create_subpath=True)
    assert await shared_host.shell("touch /data/x", fs_group="77", **config) == (0, [])
    assert (copy / "a/b/x").stat().st_gid == 77


async def test_a_converted_volume_is_independent_of_its_directory(shared_host: RuntimeHost) -> None:
    host, local = shared_host, [types.Mount(type=types.VOLUME, source="old", target="/data")]
    await host.shell("echo rows > /data/x", mounts=local)
    await host.start("local", "sleep", "1000", mounts=local)
    with pytest.raises(Unavailable):
        await create(host, "old")
    await host.remove("local", force=True)
    await create(host, "old")
    await host.start("converted", "sleep", "1000", **task("old"))
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="old"))
    assert await host.shell("cat /data/x", **task("old")) == (0, ["rows"])


async def test_a_container_cannot_create_a_subvolume(shared_host: RuntimeHost) -> None:
    copy = await create(shared_host, "guarded")
    command = ["gcc", "-static", "-xc", "-o", str(copy / "create"), "-"]
    await asyncio.to_thread(subprocess.run, command, input=CREATE_SUBVOLUME, text=True, check=True)
    assert await shared_host.shell("/data/create", **task("guarded")) == (0, ["create: Operation not permitted"])


async def test_standalone_containers_and_the_node_itself_get_no_cluster_volume(shared_host: RuntimeHost) -> None:
    await shared_host.create("task", "true", **task("db"))
    for config in (task("db"), {"volumes_from": ["task"]}):
        with pytest.raises(InvalidArgument, match="standalone"):
            await shared_host.create_standalone("alone", "true", **config)
    with pytest.raises(InvalidArgument, match="cluster volume"):
        await shared_host.stub.CreateVolume(pb.CreateVolumeRequest(name="db", driver="cluster"))


async def test_the_pool_outlives_the_daemon_and_is_mounted_again_after_a_boot(shared_host: RuntimeHost) -> None:
    host = shared_host
    await create(host, "kept")
    await host.start("writer", "sh", "-c", "echo rows > /data/x; echo done; sleep 1000", **task("kept"))
    await host.follow_until("writer", "done")
    await host.kill_daemon()
    await host.start_daemon()
    with pytest.raises(Unavailable):
        await run_job(host, Job.SEAL, "kept")
    await host.remove("writer", force=True)
    await host.kill_daemon(signal.SIGTERM)
    PoolFile(host.paths.runtime).unmount()
    await host.start_daemon()
    assert await host.shell("cat /data/x", **task("kept")) == (0, ["rows"])
    assert "kept" in [each.name for each in (await host.volume_data.InspectPool(InspectPoolRequest())).volumes]


async def test_a_plugin_named_cluster_keeps_its_volumes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plugins, "SOCKETS", tmp_path)
    (tmp_path / "cluster.sock").touch()
    local, config = Volumes(tmp_path / "volumes", lambda: 0.0), pb.ContainerConfig(mounts=task("db")["mounts"])
    local.prepare()
    async with asyncio.TaskGroup() as tasks:
        mounts = PoolMounts(local, tasks, runtime_directory=tmp_path, links=tmp_path / "links", dedicated_mount="")
        mounts.check_allowed(config)
        await mounts.link(config)
    assert (tmp_path / "links/db").readlink() == local.directory("db")
    assert not local.is_in_pool(config.mounts[0])


async def test_an_image_gets_no_volume_below_a_cluster_volume() -> None:
    mounts = mounts_of(pb.ContainerConfig(**task("db")), {"Volumes": {"/data/pg": {}, "/database": {}}})
    assert [mount.target for mount in mounts] == ["/data", "/database"]
