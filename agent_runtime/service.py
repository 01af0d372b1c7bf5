"""The gRPC servicer of the Runtime service. It raises errors, which common/rpc converts to statuses."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

import msgspec

from pyswarm.agent_runtime.components import RuntimeComponents
from pyswarm.agent_runtime.container.copy_files import FileCopier
from pyswarm.agent_runtime.container.exec.calls import ProcessCalls
from pyswarm.agent_runtime.container.logs.records import log_records
from pyswarm.agent_runtime.container.mounts import limited_layer
from pyswarm.agent_runtime.container.mounts.written_files import written_files
from pyswarm.agent_runtime.container.stats.collector import StatsCollector
from pyswarm.agent_runtime.disk.collector import DiskCollector
from pyswarm.agent_runtime.disk.usage import Disk
from pyswarm.agent_runtime.image.in_use import ImageInUse, used_by
from pyswarm.agent_runtime.kernel.cgroups.custom import missing_features
from pyswarm.agent_runtime.kernel.files.trees import tree_bytes
from pyswarm.agent_runtime.node_volumes import NodeVolumes
from pyswarm.agent_runtime.progress import stream_progress
from pyswarm.agent_runtime.volume.copies.store import disk_errors
from pyswarm.agent_runtime.volume.kept import calls as kept_calls
from pyswarm.agent_runtime.volume.plugins import Plugins
from pyswarm.common import previous_release
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.rules.node_support.kernel_support import LAYER_LIMITS, USER_NAMESPACES
from pyswarm.common.values.image_reference import ImageReference, parse_reference
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc as rpc
from pyswarm.proto.v1 import types_pb2 as types
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSets
from pyswarm.proto.version import VERSION


class RuntimeService(rpc.RuntimeServicer):
    """Images and containers of this node; `tasks` owns the pulls in progress."""

    def __init__(self, parts: RuntimeComponents, collector: DiskCollector, tasks: asyncio.TaskGroup) -> None:
        self._parts = parts
        self._inventory = parts.inventory
        self._images = parts.images
        self._missing_features = sorted(missing_features(parts.cgroups))
        if parts.preparer.user_namespaces.obstacle:
            self._missing_features.append(USER_NAMESPACES)
        if limited_layer.missing_support():
            self._missing_features.append(LAYER_LIMITS)
        self._cgroup_version = parts.cgroups.layout.version
        self._apparmor = parts.apparmor
        self._host = parts.host
        self._tasks = tasks
        self._process_calls = ProcessCalls(parts.inventory, parts.preparer, parts.spawner, parts.stopping, tasks)
        self._files = FileCopier(parts.locks, parts.preparer, parts.mounted)
        self._statistics = StatsCollector(parts.inventory, parts.cgroups, SYSTEM_CLOCK)
        self._volumes = NodeVolumes(parts.volumes, Plugins(str(parts.paths.volumes)), parts.inventory, parts.host)
        self._disk = Disk(parts.images, parts.inventory, self._volumes, parts.paths.kept_images_file)
        self._collector = collector

    async def GetVersion(self, request: pb.GetVersionRequest, context: Any) -> pb.RuntimeVersion:
        return pb.RuntimeVersion(
            version=VERSION,
            cgroup_version=self._cgroup_version,
            kernel=os.uname().release,
            lacks=self._missing_features,
            features=(*previous_release.RUNTIME_FEATURES_FOR_AGENTS, previous_release.SETTLES_FILES),
            apparmor=self._apparmor.status(),
            capacity=types.Resources(
                nano_cpus=len(os.sched_getaffinity(0)) * 1_000_000_000,
                memory_bytes=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
            ),
        )

    async def PullImage(self, request: pb.PullImageRequest, context: Any) -> AsyncIterator[pb.PullProgress]:
        async def pull(report: Callable[[pb.PullProgress], None]) -> list[pb.PullProgress]:
            pulled = await self._images.pull(
                request.reference,
                report,
                with_recipes=request.with_recipes,
                login=request.login,
                platform=request.platform,
            )
            self._inventory.record_image_use(pulled.id)
            images = await self._images.detailed(pulled.id, with_sizes=False)
            self._emit_reference_event("pull", request.reference)
            return [pb.PullProgress(status="done", image=image) for image in images]

        async with aclosing(stream_progress(pull, self._tasks)) as steps:
            async for step in steps:
                yield step

    async def PushImage(self, request: pb.PushImageRequest, context: Any) -> AsyncIterator[pb.PushProgress]:
        async def push(report: Callable[[pb.PushProgress], None]) -> list[pb.PushProgress]:
            pushed = await self._images.push(
                request.reference,
                report,
                all_tags=request.all_tags,
                compression=request.compression or "gzip",
                login=request.login,
            )
            self._emit_reference_event("push", request.reference)
            return [
                pb.PushProgress(
                    tag=item.tag, digest=item.digest, size_bytes=item.size, former_digest=item.previous_digest
                )
                for item in pushed
            ]

        async with aclosing(stream_progress(push, self._tasks)) as steps:
            async for step in steps:
                yield step

    async def ResolveImage(self, request: pb.ResolveImageRequest, context: Any) -> pb.ResolveImageResponse:
        return pb.ResolveImageResponse(digest=await self._images.resolve_digest(request.reference, request.login))

    async def DescribeRemoteImage(self, request: pb.ResolveImageRequest, context: Any) -> pb.RemoteImage:
        return await self._images.describe_remote(request.reference, request.login)

    async def ListRemoteTags(self, request: pb.ResolveImageRequest, context: Any) -> pb.RemoteTags:
        return pb.RemoteTags(tags=await self._images.remote_tags(request.reference, request.login))

    async def CheckLogin(self, request: pb.CheckLoginRequest, context: Any) -> pb.CheckLoginResponse:
        await self._images.check_login(request.registry, request.login)
        return pb.CheckLoginResponse()

    async def LoadImage(self, request_iterator: AsyncIterator[pb.LoadImageChunk], context: Any) -> pb.LoadImageResponse:
        loaded = await self._images.load(chunk.data async for chunk in request_iterator)
        ids = {image.id for image in loaded}
        for image_id in sorted(ids):
            self._emit_image_event("load", image_id, image_id)
        return pb.LoadImageResponse(
            images=[image for image in await self._images.images() if image.id in ids],
            lone_tags={image.id: image.bare_tag for image in loaded if image.bare_tag},
            names=[name for image in loaded for name in image.loaded_as],
        )

    async def ListImages(self, request: pb.ListImagesRequest, context: Any) -> pb.ListImagesResponse:
        if request.with_details or request.reference:
            images = await self._images.detailed(request.reference, with_sizes=request.with_sizes)
            return pb.ListImagesResponse(images=images)
        return pb.ListImagesResponse(images=await self._images.images())

    async def GetImageConfig(self, request: pb.GetImageConfigRequest, context: Any) -> pb.ImageConfig:
        image = await self._images.resolve(request.reference)
        sizes = await self._images.layer_sizes(image.id) if request.with_layer_sizes else ()
        return pb.ImageConfig(json=msgspec.json.encode(image.config), layer_sizes=sizes)

    async def SaveImages(self, request: pb.SaveImagesRequest, context: Any) -> AsyncIterator[pb.ArchiveChunk]:
        async with aclosing(self._images.save(request.references)) as chunks:
            async for chunk in chunks:
                yield pb.ArchiveChunk(data=chunk)
        for name in request.references:
            self._emit_image_event("save", name, name)

    async def TagImage(self, request: pb.TagImageRequest, context: Any) -> pb.TagImageResponse:
        await self._images.tag(request.source, request.target)
        image = await self._images.resolve(request.target)
        self._emit_image_event("tag", image.id, parse_reference(request.target).familiar)
        return pb.TagImageResponse()

    async def RemoveImage(self, request: pb.RemoveImageRequest, context: Any) -> pb.RemoveImageResponse:
        images = await self._images.detailed(request.reference, with_sizes=True) if request.reference else []
        reference, in_use = request.reference, self._inventory.uses_image
        try:
            if request.HasField("expected"):
                untagged, deleted = await self._images.remove_unchanged(reference, request.expected.references, in_use)
            else:
                untagged, deleted = await self._images.remove(reference, force=request.force, in_use=in_use)
        except ImageInUse as error:
            records = [entry.record for entry in self._inventory if images[0].id in entry.record.created.image_ids]
            raise used_by(request.reference, {record.id: record.config for record in records}) from error
        for action in ["untag"] * len(untagged) + ["delete"] * len(deleted):
            self._emit_image_event(action, images[0].id, images[0].id)
        sizes = zip(images[0].details.chains, images[0].details.layer_bytes, strict=True) if deleted else ()
        freed_bytes = sum(size for chain, size in sizes if not self._images.writer.layers.has(chain))
        return pb.RemoveImageResponse(untagged=untagged, deleted=deleted, freed_bytes=freed_bytes)

    def _emit_reference_event(self, action: str, name: str) -> None:
        reference = parse_reference(name)
        self._emit_image_event(
            action, reference.familiar, ImageReference(reference.registry, reference.repository).familiar
        )

    def _emit_image_event(self, action: str, actor_id: str, name: str) -> None:
        self._inventory.events.emit_for("image", action, actor_id, {"name": name})

    async def ListVolumes(self, request: pb.ListVolumesRequest, context: Any) -> pb.ListVolumesResponse:
        removed = await self._volumes.removals() if request.with_removed else ()
        return pb.ListVolumesResponse(volumes=await self._volumes.all(), removed=removed)

    async def CreateVolume(self, request: pb.CreateVolumeRequest, context: Any) -> pb.Volume:
        return await self._volumes.create(request)

    async def AdoptVolume(self, request: pb.AdoptVolumeRequest, context: Any) -> pb.AdoptVolumeResponse:
        return pb.AdoptVolumeResponse(is_adopted=await self._volumes.adopt(request))

    async def RemoveVolume(self, request: pb.RemoveVolumeRequest, context: Any) -> pb.RemoveVolumeResponse:
        await self._volumes.remove(request.name)
        return pb.RemoveVolumeResponse()

    async def CreateContainer(self, request: pb.CreateContainerRequest, context: Any) -> pb.Container:
        return await self._parts.containers.create(request.id, request.config)

    async def TakeFiles(self, request: pb.ContainerId, context: Any) -> pb.TakeFilesResponse:
        return pb.TakeFilesResponse(is_source_running=not await self._parts.containers.take_files(request.id))

    async def SettleFiles(self, request: pb.SettleFilesRequest, context: Any) -> pb.SettleFilesResponse:
        await self._parts.containers.settle_files(request.id, discard=request.discard)
        return pb.SettleFilesResponse()

    async def StartContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        return await self._parts.containers.start(request.id)

    async def StartContainerIn(self, request: pb.StartContainerInRequest, context: Any) -> pb.Container:
        return await self._parts.containers.start(request.id, request)

    async def NoteFailedStart(self, request: pb.NoteFailedStartRequest, context: Any) -> pb.Container:
        return await self._parts.containers.note_failed_start(request.id, request.error)

    async def GetContainerInTurn(self, request: pb.ContainerId, context: Any) -> pb.Container:
        return await self._parts.containers.get_when_idle(request.id)

    async def RenameContainer(self, request: pb.RenameContainerRequest, context: Any) -> pb.Container:
        return await self._parts.containers.rename(request.id, request.name)

    async def ResizeContainer(self, request: pb.ResizeContainerRequest, context: Any) -> pb.Container:
        return self._parts.containers.resize(request.id, request.size)

    async def StopContainer(self, request: pb.StopContainerRequest, context: Any) -> pb.Container:
        grace = None if request.use_default_grace else request.grace_seconds
        return await self._parts.stopping.stop(request.id, grace, request.signal)

    async def KillContainer(self, request: pb.KillContainerRequest, context: Any) -> pb.Container:
        return await self._parts.stopping.kill(request.id, request.signal)

    async def RemoveContainer(self, request: pb.RemoveContainerRequest, context: Any) -> pb.RemoveContainerResponse:
        await self._parts.containers.remove(
            request.id, force=request.force, with_volumes=request.with_volumes, set_files_aside=request.set_files_aside
        )
        return pb.RemoveContainerResponse()

    async def GetContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        return self._inventory.record(request.id).to_message()

    async def ListContainers(self, request: pb.ListContainersRequest, context: Any) -> pb.ListContainersResponse:
        return self._inventory.list_response()

    async def WaitContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        return await self._parts.containers.wait(request.id)

    async def WatchContainers(self, request: pb.WatchContainersRequest, context: Any) -> AsyncIterator[pb.Container]:
        async for container in self._inventory.watch():
            yield container

    async def StatFile(self, request: pb.FileRequest, context: Any) -> pb.FileStat:
        return await self._files.stat(request)

    async def ReadFiles(self, request: pb.FileRequest, context: Any) -> AsyncIterator[pb.ArchiveChunk]:
        async with aclosing(self._files.read(request)) as chunks:
            async for chunk in chunks:
                yield pb.ArchiveChunk(data=chunk)

    async def WriteFiles(
        self, request_iterator: AsyncIterator[pb.WriteFilesRequest], context: Any
    ) -> pb.WriteFilesResponse:
        requests = aiter(request_iterator)
        first = await anext(requests, pb.WriteFilesRequest())
        await self._files.write(first, (request.data async for request in requests))
        return pb.WriteFilesResponse()

    async def PauseContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        return await self._parts.updater.pause(request.id)

    async def UnpauseContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        return await self._parts.updater.unpause(request.id)

    async def UpdateContainer(self, request: pb.UpdateContainerRequest, context: Any) -> pb.Container:
        return await self._parts.updater.update(request)

    async def UpdateContainerNetwork(self, request: pb.UpdateContainerNetworkRequest, context: Any) -> pb.Container:
        return await self._parts.updater.update_network(request)

    async def ReportHealth(self, request: pb.ReportHealthRequest, context: Any) -> pb.Container:
        return self._parts.updater.report_health(request.id, request.health)

    async def GetStats(self, request: pb.GetStatsRequest, context: Any) -> pb.GetStatsResponse:
        return await self._statistics.usage(request.ids, pressure=request.pressure, details=request.details)

    async def GetDiskUsage(self, request: pb.GetDiskUsageRequest, context: Any) -> pb.DiskUsage:
        usage = await self._disk.usage(containers_only=request.containers_only, ids=request.ids)
        for directory in request.directories:
            usage.directories[directory] = await asyncio.to_thread(tree_bytes, directory)
        if request.with_leaving:
            usage.leaving.CopyFrom(await self._collector.forecast())
            usage.retained_copy_bytes = await asyncio.to_thread(tree_bytes, str(self._parts.volumes.copies_root()))
            usage.kept_file_bytes = await asyncio.to_thread(tree_bytes, str(self._parts.paths.kept_files))
        return usage

    async def CollectGarbage(self, request: pb.CollectGarbageRequest, context: Any) -> pb.CollectGarbageResponse:
        with disk_errors("free disk space", self._parts.paths.runtime):
            return await self._collector.prune()

    async def TopContainer(self, request: pb.ContainerId, context: Any) -> pb.TopContainerResponse:
        return await self._statistics.top(request.id)

    async def ListWrittenFiles(self, request: pb.ListWrittenFilesRequest, context: Any) -> types.WrittenFiles:
        records = [e.record for e in self._inventory if e.record.config.labels.get("pyswarm.task") == request.task_id]
        files = await asyncio.to_thread(written_files, records, self._host)
        if not request.keep:
            files.is_kept = True
        else:
            files.is_kept = any([await self._parts.containers.keep_written_files(record.id) for record in records])
        return files

    async def ListKeptFiles(self, request: pb.ListKeptFilesRequest, context: Any) -> KeptFileSets:
        return await kept_calls.list_sets(self._parts.kept_files, request)

    def ReadKeptFiles(self, request: pb.KeptFilesRequest, context: Any) -> AsyncIterator[pb.ArchiveChunk]:
        return kept_calls.read_set(self._parts.kept_files, request)

    async def RemoveKeptFiles(self, request: pb.KeptFilesRequest, context: Any) -> pb.RemoveKeptFilesResponse:
        await kept_calls.remove_set(self._parts.kept_files, request)
        return pb.RemoveKeptFilesResponse()

    def ExecContainer(
        self, request_iterator: AsyncIterator[pb.ExecInput], context: Any
    ) -> AsyncIterator[pb.ExecOutput]:
        return self._process_calls.execute(aiter(request_iterator))

    async def WatchEvents(self, request: pb.WatchEventsRequest, context: Any) -> AsyncIterator[pb.ContainerEvent]:
        async for event in self._inventory.events.listen(request.since, request.until, all_kinds=request.all_kinds):
            yield event

    async def TellEvent(self, request: pb.ContainerEvent, context: Any) -> pb.TellEventResponse:
        kind = "" if request.kind == "container" else request.kind
        entry = None if kind else self._inventory.find(request.id)
        actor = request.id if entry is None else entry.record
        self._inventory.events.emit_for(kind, request.action, actor, dict(request.attributes))
        return pb.TellEventResponse()

    def AttachContainer(
        self, request_iterator: AsyncIterator[pb.ExecInput], context: Any
    ) -> AsyncIterator[pb.ExecOutput]:
        return self._process_calls.attach(aiter(request_iterator))

    def close(self) -> None:
        """Detach from running exec processes; they keep running."""
        self._process_calls.close()

    async def ReadLogs(self, request: pb.ReadLogsRequest, context: Any) -> AsyncIterator[pb.LogRecord]:
        records = log_records(self._inventory.entry(request.id), request, now=SYSTEM_CLOCK.now())
        async with aclosing(records):
            async for record in records:
                yield record
