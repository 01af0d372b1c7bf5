"""Answer the leader's queries about this node's volumes and disk usage. The relay carries them, and sets the deadline.

The leader decides what the caller may see and remove: node_storage.py and stack_volumes.py in
manager/features/volumes/api.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from pyswarm.common.docker_api.container_state import ContainerView
from pyswarm.common.rules.storage.disk_totals import cache_totals, container_totals, image_totals, volume_totals
from pyswarm.common.rules.storage.folder_volumes import is_folder_volume
from pyswarm.common.rules.storage.kept_files import TOTALS_KIND
from pyswarm.common.specs.storage.image_volumes import declared_volumes
from pyswarm.common.specs.storage.task_directory import task_volume_path
from pyswarm.common.specs.storage.untracked_files import untracked_files
from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.common.values.container_name import TASK_LABEL, TASK_NAME_LABEL, task_id_of
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.v1 import build_pb2, build_pb2_grpc, runtime_pb2, runtime_pb2_grpc, types_pb2, volume_jobs_pb2_grpc
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSets
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob
from pyswarm.worker.agent.tasks.steps import final_status, is_alive

_NODE_LABEL = "pyswarm.node"
_SERVICE_LABEL = "pyswarm.service"
_SERVICE_NAME_LABEL = "pyswarm.service.name"


async def answer_storage_query(runtime: Any, query: bytes) -> bytes:
    """Answer a `NodeStorageQuery` or a `GetNodeStorageRequest`. `runtime` is a channel to the runtime's socket."""
    stub: runtime_pb2_grpc.RuntimeAsyncStub = runtime_pb2_grpc.RuntimeStub(runtime)
    operation = pb.NodeStorageQuery.FromString(query)
    if operation.remove_volume or operation.retire_volume:
        return (await _remove_volume(stub, volume_jobs_pb2_grpc.VolumeDataStub(runtime), operation)).SerializeToString()
    if operation.remove_kept_files_of:
        await _remove_kept_files(stub, operation.remove_kept_files_of)
        return pb.NodeStorageAnswer(is_removed=True).SerializeToString()
    if operation.HasField("folder"):
        status = await volume_jobs_pb2_grpc.VolumeDataStub(runtime).QueryFolder(operation.folder)
        return pb.NodeStorageAnswer(folder=status).SerializeToString()
    if operation.measure_prefixes:
        return (await _measure(stub, tuple(operation.measure_prefixes))).SerializeToString()
    if operation.inventory:
        return (await _inventory(stub)).SerializeToString()
    if operation.prune:
        pruned = await stub.CollectGarbage(runtime_pb2.CollectGarbageRequest())
        return pb.NodeStorageAnswer(pruned=pruned).SerializeToString()
    if operation.image:
        config = await stub.GetImageConfig(runtime_pb2.GetImageConfigRequest(reference=operation.image))
        document = msgspec.json.decode(config.json)
        declared = runtime_pb2.ImageVolumes(paths=declared_volumes(document))
        return pb.NodeStorageAnswer(volumes=declared, untracked_files=untracked_files(document)).SerializeToString()
    request = pb.GetNodeStorageRequest.FromString(query)
    if request.kept_files:
        return pb.NodeStorageReport(kept_files=await _kept_files(stub)).SerializeToString()
    if request.removed_volumes:
        listed = await stub.ListVolumes(runtime_pb2.ListVolumesRequest(with_removed=True))
        present = describe_volumes(listed.volumes, (), {})
        return pb.NodeStorageReport(volumes=present, removed_volumes=listed.removed).SerializeToString()
    volumes = (await stub.ListVolumes(runtime_pb2.ListVolumesRequest())).volumes
    containers = (await stub.ListContainers(runtime_pb2.ListContainersRequest())).containers
    usage = runtime_pb2.DiskUsage()
    if request.totals or (request.volume_sizes and volumes):
        usage = await stub.GetDiskUsage(runtime_pb2.GetDiskUsageRequest())
    if not request.totals:
        return pb.NodeStorageReport(volumes=describe_volumes(volumes, containers, usage.volumes)).SerializeToString()
    builder: build_pb2_grpc.BuilderAsyncStub = build_pb2_grpc.BuilderStub(runtime)
    cache = (await builder.ListBuildCache(build_pb2.ListBuildCacheRequest())).records
    report = pb.NodeStorageReport(totals=storage_totals(volumes, containers, cache, usage))
    if sizes := [kept.size_bytes for kept in (await _kept_files(stub)).sets]:
        report.totals.add(kind=TOTALS_KIND, objects=len(sizes), size_bytes=sum(sizes), reclaimable_bytes=sum(sizes))
    return report.SerializeToString()


async def _inventory(stub: "runtime_pb2_grpc.RuntimeAsyncStub") -> pb.NodeStorageReport:
    volumes = (await stub.ListVolumes(runtime_pb2.ListVolumesRequest())).volumes
    containers = (await stub.ListContainers(runtime_pb2.ListContainersRequest())).containers
    mounted = [volume.name for volume in volumes if volume.options]
    inventory = pb.NodeInventory(tasks=describe_tasks(containers), mounted_volumes=mounted)
    return pb.NodeStorageReport(volumes=describe_volumes(volumes, containers, {}), inventory=inventory)


async def _measure(stub: "runtime_pb2_grpc.RuntimeAsyncStub", prefixes: tuple[str, ...]) -> pb.NodeStorageAnswer:
    """Measure the services and volumes whose names have one of the prefixes, without reading the files of others."""
    containers = (await stub.ListContainers(runtime_pb2.ListContainersRequest())).containers
    volumes = (await stub.ListVolumes(runtime_pb2.ListVolumesRequest())).volumes
    names = {c.id: c.config.labels.get(_SERVICE_NAME_LABEL, "") for c in containers}
    service_of = {id: name for id, name in names.items() if name.startswith(prefixes)}
    local = [volume for volume in volumes if not volume.options and not volume.driver]
    volume_at = {v.directory: v.name for v in local if v.name.startswith(prefixes)}
    anonymous = [volume for volume in local if volume.anonymous and volume.directory not in volume_at]
    service_at = {v.directory: service_of[id] for v in anonymous for id in v.containers if id in service_of}
    service_at |= {path: service_of[c.id] for c in containers if c.id in service_of for path in _task_volumes(c.config)}
    # Without any id, the runtime would measure all containers.
    ids, directories = list(service_of) or ["-"], [*service_at, *volume_at]
    usage = await stub.GetDiskUsage(
        runtime_pb2.GetDiskUsageRequest(containers_only=True, ids=ids, directories=directories)
    )
    service_bytes = Counter[str]()
    for services, sizes in ((service_of, usage.containers), (service_at, usage.directories)):
        for key, service in services.items():
            service_bytes[service] += sizes[key]
    for kept in (await _kept_files(stub)).sets:
        if kept.service.startswith(prefixes):
            service_bytes[kept.service] += kept.size_bytes
    volume_bytes = {name: usage.directories[directory] for directory, name in volume_at.items()}
    task_of = {c.id: task_id_of(c.id, c.config) for c in containers if c.id in service_of}
    task_ids = set(task_of.values()) - {task_of.get(id) for v in volumes if v.anonymous for id in v.containers}
    return pb.NodeStorageAnswer(
        service_bytes=service_bytes, volume_bytes=volume_bytes, task_ids_without_anonymous_volumes=sorted(task_ids)
    )


def _task_volumes(config: runtime_pb2.ContainerConfig) -> list[str]:
    on_disk = (mount for mount in config.mounts if mount.is_task_volume and not mount.in_memory)
    return [task_volume_path(config.task_directory, mount.source) for mount in on_disk]


async def _kept_files(stub: "runtime_pb2_grpc.RuntimeAsyncStub") -> KeptFileSets:
    return await stub.ListKeptFiles(runtime_pb2.ListKeptFilesRequest())


async def _remove_kept_files(stub: "runtime_pb2_grpc.RuntimeAsyncStub", stack: str) -> None:
    for kept in (await _kept_files(stub)).sets:
        if kept.stack == stack:
            with suppress(NotFound):
                await stub.RemoveKeptFiles(runtime_pb2.KeptFilesRequest(id=kept.id, stack=stack, service=kept.service))


async def _remove_volume(
    stub: "runtime_pb2_grpc.RuntimeAsyncStub",
    data: "volume_jobs_pb2_grpc.VolumeDataAsyncStub",
    query: pb.NodeStorageQuery,
) -> pb.NodeStorageAnswer:
    """Remove a plain directory volume, or retire a project's folder. The runtime refuses if a container mounts it."""
    name = query.remove_volume or query.retire_volume
    volumes = (await stub.ListVolumes(runtime_pb2.ListVolumesRequest())).volumes
    volume = next((volume for volume in volumes if volume.name == name), runtime_pb2.Volume())
    if volume.name and query.required_stack not in ("", volume.labels.get(STACK_LABEL)):
        return pb.NodeStorageAnswer(is_spared=True)
    if volume.options or volume.driver not in ("", LOCAL):
        raise FailedPrecondition(
            f"volume {name} has a driver or options, so its data may be shared or on other storage",
            remedy=f"If it is no longer needed, run `pyswarm volume rm {name}` on its node.",
        )
    if volume.containers:
        containers = (await stub.ListContainers(runtime_pb2.ListContainersRequest())).containers
        if any(c.id in volume.containers and _SERVICE_LABEL not in c.config.labels for c in containers):
            raise FailedPrecondition(
                f"volume {name} is in use by a standalone container",
                remedy=f"`pyswarm volume inspect {name}` on its node names the container.",
            )
        return pb.NodeStorageAnswer(has_task_containers=True)
    if volume.name and is_folder_volume(name, stack=query.required_stack) and not query.deletes_folder:
        return await _retire_volume(stub, data, query, volume)
    with suppress(NotFound):  # the runtime still records that the volume's data is no longer expected
        await stub.RemoveVolume(runtime_pb2.RemoveVolumeRequest(name=name))
    return pb.NodeStorageAnswer(is_removed=True)


async def _retire_volume(
    stub: "runtime_pb2_grpc.RuntimeAsyncStub",
    data: "volume_jobs_pb2_grpc.VolumeDataAsyncStub",
    query: pb.NodeStorageQuery,
    volume: runtime_pb2.Volume,
) -> pb.NodeStorageAnswer:
    if not query.copy_id:
        return pb.NodeStorageAnswer(volume_created_at=volume.created_at)
    job = VolumeJob(id=query.copy_id, action=VolumeJob.RETIRE)
    job.volumes.add(name=volume.name, copy_id=query.copy_id)
    (result,) = (await data.RunVolumeJob(job)).volumes
    # This confirms that the volume is gone, and has the runtime record its removal.
    check = pb.NodeStorageQuery(retire_volume=volume.name, required_stack=query.required_stack)
    answer = await _remove_volume(stub, data, check)
    answer.copy_size_bytes = result.size_bytes
    return answer


def describe_volumes(
    volumes: Iterable[runtime_pb2.Volume], containers: Iterable[runtime_pb2.Container], sizes: Mapping[str, int]
) -> Iterator[pb.NodeVolume]:
    service_of = {c.id: c.config.labels.get(_SERVICE_LABEL, "") for c in containers}
    for volume in volumes:
        service_ids = {service_of.get(id, "") for id in volume.containers} - {""}
        message = pb.NodeVolume(volume=volume, size_bytes=sizes.get(volume.name), service_ids=sorted(service_ids))
        message.volume.ClearField("options")
        yield message


def describe_tasks(containers: Iterable[runtime_pb2.Container]) -> list[pb.NodeTask]:
    tasks: dict[str, pb.NodeTask] = {}
    for container in containers:
        config, labels = container.config, container.config.labels
        if TASK_LABEL not in labels:
            continue
        task_id = task_id_of(container.id, config)
        task = tasks.setdefault(task_id, pb.NodeTask(id=task_id))
        for mount in config.mounts:
            if mount.type == types_pb2.VOLUME and mount.source:
                task.volumes[mount.source] |= not mount.read_only
            elif mount.type == types_pb2.BIND and not mount.read_only and mount.source not in task.written_paths:
                task.written_paths.append(mount.source)
        if container.id != task_id:
            continue  # an init container or a sidecar

        task.service_id, task.service_name = labels.get(_SERVICE_LABEL, ""), labels.get(_SERVICE_NAME_LABEL, "")
        slot = labels.get(TASK_NAME_LABEL, "").removeprefix(f"{task.service_name}.").removesuffix(f".{task_id}")
        task.slot = int(slot) if slot.isdecimal() and slot != labels.get(_NODE_LABEL) else 0
        task.started_at, task.is_running = container.started_at, is_alive(container)
        task.keeps_files, task.stack = config.keeps_files, labels.get(STACK_LABEL, "")
        if not task.is_running:
            task.exit_code = container.exit_code
            _, _, task.error = final_status(container, was_requested=False)
    return list(tasks.values())


def storage_totals(
    volumes: Iterable[runtime_pb2.Volume],
    containers: Sequence[runtime_pb2.Container],
    cache: Sequence[build_pb2.BuildCacheRecord],
    usage: runtime_pb2.DiskUsage,
) -> list[pb.StorageTotals]:
    layers_of = {image.id: image.layers for image in usage.images}
    held_ids = [image.id for image in usage.images if image.is_held]
    totals = (
        image_totals(layers_of, usage.layers, (container.image_id for container in containers), held_ids=held_ids),
        container_totals({c.id: ContainerView(c).state for c in containers}, usage.containers),
        volume_totals({vol.name: vol.containers for vol in volumes}, usage.volumes),
        cache_totals(cache),
    )
    return [pb.StorageTotals(**total._asdict()) for total in totals]
