"""A container's filesystem as a whole: list its changes, commit it as an image, or export it."""

import json
from typing import BinaryIO

from pyswarm.cli.client.builds.build import builder_of
from pyswarm.cli.client.local.runtime import CALL_TIMEOUT_SECONDS, runtime_channel
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.build import committed_config
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.values.container_name import is_standalone_config
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import local_pb2, local_pb2_grpc, runtime_pb2


async def list_changes(settings: Settings, container: str) -> pb.FileChanges:
    message = await _get_container(settings, container)
    async with runtime_channel(settings) as channel:
        return await builder_of(channel).ListChanges(runtime_pb2.ContainerId(id=message.id))


async def commit_container(settings: Settings, container: str, request: pb.CommitContainerRequest) -> pb.BuildResult:
    inspected = await _get_container(settings, container)
    request.id = inspected.id
    if is_standalone_config(inspected.config):
        async with open_unix_channel(settings.paths.worker_socket) as channel:
            local = local_pb2_grpc.LocalStub(channel)
            selector = local_pb2.ContainerSelector(container=inspected.id)
            standalone = await local.GetOwnContainer(selector, timeout=CALL_TIMEOUT_SECONDS)
        request.config_json = json.dumps(committed_config(standalone.spec)).encode()
    async with runtime_channel(settings) as channel:
        return await builder_of(channel).CommitContainer(request)


async def export_container(settings: Settings, container: str, archive: BinaryIO) -> None:
    message = await _get_container(settings, container)
    async with runtime_channel(settings) as channel:
        async for chunk in builder_of(channel).ExportContainer(runtime_pb2.ContainerId(id=message.id)):
            archive.write(chunk.data)
    archive.flush()


async def _get_container(settings: Settings, name: str) -> runtime_pb2.Container:
    async with connect_containers(settings) as containers:
        return await containers.get(name)
