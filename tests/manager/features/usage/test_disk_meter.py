"""A real manager measures what real containers write."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from lib.images.busybox import make_rootfs
from lib.managers.relay_cluster import relay_worker
from lib.managers.user_cluster import user_cluster
from lib.runtime.runtime_host import runtime_host
from lib.util.timeouts import eventually

from pyswarm.manager.features.usage import disk_meter
from pyswarm.manager.store.changes import Delete
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.users import Quota, User, UserRole
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageAnswer, NodeStorageQuery
from pyswarm.worker.agent.node_storage import answer_storage_query
from pyswarm.worker.volumes.task_volumes import TaskVolumes

pytestmark = [pytest.mark.kernel, pytest.mark.thorough]

MIB = 1 << 20


async def test_layers_logs_and_every_kind_of_local_volume_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(disk_meter, "PAUSE_SECONDS_MAX", 0.1)
    files = "/layer /named/a /anonymous/a /task/a /memory/a"
    script = f"for file in {files}; do head -c {4 * MIB} /dev/zero > $file; done; cat /layer; exec sleep 1000"
    with user_cluster() as cluster:
        async with (
            runtime_host(make_rootfs(tmp_path)) as host,
            relay_worker(cluster, host) as worker,
            AsyncExitStack() as cleanup,
        ):
            cleanup.push_async_callback(TaskVolumes(host.root / "task-volumes").keep_only, ())
            # The managers name the anonymous volumes of a service that has only one replica.
            for stack, replicas in (("blog", 2), ("shop", 1)):
                mounts = (
                    Mount(MountType.VOLUME, f"{stack}_data", "/named", single_node=True),
                    Mount(MountType.VOLUME, "", "/anonymous"),
                    Mount(MountType.TASK, "disk", "/task"),
                    Mount(MountType.TASK, "memory", "/memory", in_memory=True),
                )
                await worker.run_service(
                    f"{stack}_web", script, replicas=replicas, mounts=mounts, layer_limit_bytes=16 * MIB
                )
            cluster.add_user("alice", UserRole.OPERATOR, stacks=("shop",), quota=Quota(disk_bytes=20 * MIB))

            await eventually(lambda: cluster.snapshot.named(User, "alice").exceeds_disk_quota)
            with pytest.raises(PermissionDenied, match=r"20(\.\d+)?MiB used"):
                await worker.run_service("shop_more", layer_limit_bytes=16 * MIB)

            await worker.run_service("blog_plain")
            query = NodeStorageQuery(measure_prefixes=["blog_"]).SerializeToString()
            answer = NodeStorageAnswer.FromString(await answer_storage_query(worker.runtime.channel, query))
            assert answer.task_ids_without_anonymous_volumes == [worker.running("blog_plain")[0].id]


async def test_kept_files_count_after_their_service_is_gone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(disk_meter, "PAUSE_SECONDS_MAX", 0.1)
    script = f"head -c {20 * MIB} /dev/zero > /app/a; touch /out/done; exec sleep 1000"
    mounts = (Mount(MountType.IMAGE, "rootfs", "/app", writable=True), Mount(MountType.VOLUME, "shop_out", "/out"))
    with user_cluster() as cluster:
        async with runtime_host(make_rootfs(tmp_path)) as host, relay_worker(cluster, host) as worker:
            await worker.run_service("shop_web", script, mounts=mounts)
            await eventually((host.paths.runtime / "volumes/shop_out/_data/done").exists)
            cluster.write(Delete("service", cluster.snapshot.service_by_name("shop_web").id))
            await eventually(lambda: not any((host.paths.runtime / "containers").glob("[!.]*")))

            cluster.add_user("alice", UserRole.OPERATOR, stacks=("shop",), quota=Quota(disk_bytes=16 * MIB))
            await eventually(lambda: cluster.snapshot.named(User, "alice").measured_disk_bytes == 20 * MIB)
