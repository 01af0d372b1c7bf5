"""The runtime over gRPC: `RuntimePort` on agent_runtime's unix socket. Reconnects by itself."""

import os
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from pyswarm.common import previous_release
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.model.objects import WrittenFiles
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc, volume_jobs_pb2_grpc
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet
from pyswarm.worker.runtime.port import OUTPUT_BYTES, ExecResult

CREATE_SECONDS = 60.0
MERGE_SECONDS = 3600.0
TAKE_FILES_SECONDS = 600.0
"""It waits for the previous container's unmount, which syncs the file system."""
STATS_SECONDS = 5.0
KEPT_FILES_SECONDS = 2.0
"""Short, because the node's usage sample waits for the answer."""
WRITTEN_FILES_SECONDS = 10.0
STOP_MARGIN_SECONDS = 30.0
"""Added to a stop's grace period, for SIGKILL and cleanup."""
EXEC_MARGIN_SECONDS = 90.0
"""Added to an exec's timeout, for starting it on a busy machine and for killing it."""


class RuntimeClient:
    """Implements `RuntimePort`. Create it inside the event loop; close it at the end.

    `stub` has the additional calls that standalone containers need.
    """

    def __init__(self, socket: Path) -> None:
        self.channel = open_unix_channel(socket)
        self.stub = runtime_pb2_grpc.RuntimeStub(self.channel)

    async def close(self) -> None:
        await self.channel.close(None)

    async def version(self, *, wait_for_ready: bool | None = None) -> pb.RuntimeVersion:
        return await self.stub.GetVersion(pb.GetVersionRequest(), wait_for_ready=wait_for_ready)

    async def pull(self, reference: str, login: Login = ANONYMOUS) -> AsyncIterator[pb.PullProgress]:
        request = pb.PullImageRequest(reference=reference, login=to_message(login, pb.RegistryLogin))
        async for progress in self.stub.PullImage(request):
            yield progress

    async def stats(self, container_ids: Sequence[str]) -> Sequence[pb.ContainerStats]:
        """Return the counters and pressure of these containers, or of all running ones if none is named."""
        request = pb.GetStatsRequest(ids=container_ids, pressure=True)
        return (await self.stub.GetStats(request, timeout=STATS_SECONDS)).stats

    async def images(self) -> list[pb.Image]:
        return list((await self.stub.ListImages(pb.ListImagesRequest())).images)

    async def create(self, container_id: str, config: pb.ContainerConfig) -> pb.Container:
        request = pb.CreateContainerRequest(id=container_id, config=config)
        return await self.stub.CreateContainer(request, timeout=CREATE_SECONDS)

    async def merge_folders(self, container_id: str, *, since: float) -> None:
        request = pb.MergeFoldersRequest(container_id=container_id, since=since)
        await volume_jobs_pb2_grpc.VolumeDataStub(self.channel).MergeFolders(request, timeout=MERGE_SECONDS)

    async def take_files(self, container_id: str) -> bool:
        response = await self.stub.TakeFiles(pb.ContainerId(id=container_id), timeout=TAKE_FILES_SECONDS)
        return not response.is_source_running

    async def settle_files(self, container_id: str, *, discard: bool) -> None:
        if previous_release.SETTLES_FILES in (await self.version()).features:
            request = pb.SettleFilesRequest(id=container_id, discard=discard)
            await self.stub.SettleFiles(request, timeout=TAKE_FILES_SECONDS)

    async def adopt_volume(self, request: pb.AdoptVolumeRequest) -> bool:
        return (await self.stub.AdoptVolume(request, timeout=TAKE_FILES_SECONDS)).is_adopted

    async def start(self, container_id: str) -> pb.Container:
        return await self.stub.StartContainer(pb.ContainerId(id=container_id), timeout=CREATE_SECONDS)

    async def stop(self, container_id: str, *, grace_seconds: float) -> pb.Container:
        request = pb.StopContainerRequest(id=container_id, grace_seconds=grace_seconds)
        return await self.stub.StopContainer(request, timeout=grace_seconds + STOP_MARGIN_SECONDS)

    async def kill(self, container_id: str, signal: str) -> None:
        await self.stub.KillContainer(pb.KillContainerRequest(id=container_id, signal=signal), timeout=CREATE_SECONDS)

    async def remove(self, container_id: str, *, force: bool = False, discard_files: bool = False) -> None:
        request = pb.RemoveContainerRequest(id=container_id, force=force, set_files_aside=not discard_files)
        await self.stub.RemoveContainer(request, timeout=STOP_MARGIN_SECONDS)

    async def execute(
        self, container_id: str, args: Sequence[str], *, timeout_seconds: float, options: pb.ExecConfig | None = None
    ) -> ExecResult:
        config = pb.ExecConfig(container=container_id, args=args, timeout_seconds=timeout_seconds)
        config.MergeFrom(options or pb.ExecConfig())
        captured = b""
        async for message in self.stub.ExecContainer(
            iter([pb.ExecInput(start=config)]), timeout=timeout_seconds + EXEC_MARGIN_SECONDS
        ):
            if message.HasField("end"):
                # An error from starting the program is reported separately from its output.
                output = captured or message.end.error.encode()[:OUTPUT_BYTES]
                return ExecResult(message.end.exit_code, output, message.end.timed_out)
            captured += (message.stdout or message.stderr)[: OUTPUT_BYTES - len(captured)]
        raise Unavailable("the runtime ended the exec call without an exit status", remedy="Try again.")

    async def report_health(self, container_id: str, health: pb.ContainerHealth) -> pb.Container:
        request = pb.ReportHealthRequest(id=container_id, health=health)
        return await self.stub.ReportHealth(request, timeout=CREATE_SECONDS)

    async def written_files(self, task_id: str) -> WrittenFiles:
        request = pb.ListWrittenFilesRequest(task_id=task_id, keep=True)
        return from_message(await self.stub.ListWrittenFiles(request, timeout=WRITTEN_FILES_SECONDS), WrittenFiles)

    async def alerting_kept_files(self, store: Path) -> Sequence[KeptFileSet]:
        """Every usage sample asks. Most nodes have no `store`, and need not call their runtime."""
        if not os.path.exists(store):
            return ()
        request = pb.ListKeptFilesRequest(only_alerting=True)
        return (await self.stub.ListKeptFiles(request, timeout=KEPT_FILES_SECONDS)).sets

    async def containers(self) -> list[pb.Container]:
        return list((await self.stub.ListContainers(pb.ListContainersRequest())).containers)

    async def watch(self) -> AsyncIterator[pb.Container]:
        async for container in self.stub.WatchContainers(pb.WatchContainersRequest()):
            yield container

    async def logs(
        self, container_id: str, *, follow: bool, tail: int, since: float, until: float = 0.0
    ) -> AsyncIterator[pb.LogRecord]:
        request = pb.ReadLogsRequest(
            id=container_id, follow=follow, tail=tail, since=since, until=until, in_pieces=True
        )
        async for record in self.stub.ReadLogs(request):
            yield record
