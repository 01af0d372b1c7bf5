"""Client for the StackVolumes service: list and remove a stack's `local` volumes, and find an image's `VOLUME`s."""

import asyncio
from collections.abc import Collection, Sequence
from typing import Any, Final, NamedTuple

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.client.storage.node_storage import QUERY_TIMEOUT_SECONDS
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common import previous_release
from pyswarm.proto.errors import FailedPrecondition, NoLeader, SwarmError, Unreachable
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2

STOP_TIMEOUT_SECONDS: Final = 120.0
"""How long a removal waits, for all volumes together, until the tasks that used them are gone."""

_POLL_SECONDS: Final = 0.5


class StackVolume(NamedTuple):
    """A volume on one node. `is_node_lost` means that the node is down or was removed."""

    name: str
    node_id: str
    node_name: str
    is_node_lost: bool = False


class VolumeRemoval(NamedTuple):
    """The volume is gone unless it `is_spared` as external, or there is an `error`, which includes its remedy.

    A `note` names data that remains. `copy_id` is the retained copy that a folder's volume has become.
    """

    volume: StackVolume
    error: str = ""
    note: str = ""
    is_spared: bool = False
    copy_id: str = ""


async def list_stack_volumes(client: ControlClient, stack: str) -> list[StackVolume]:
    """Return the volumes named `STACK_...` that the stack's tasks have used, also if the stack was removed.

    The volumes of global services are known only while the stack exists.
    """
    request = pb.ListStackVolumesRequest(stack=stack)
    response = await _stub(client).ListStackVolumes(request, timeout=CALL_TIMEOUT_SECONDS)
    return [StackVolume(item.name, item.node_id, item.node_name, item.is_node_lost) for item in response.volumes]


async def remove_stack_volumes(
    client: ControlClient, stack: str, volumes: Sequence[StackVolume], *, declared: Collection[str] = ()
) -> list[VolumeRemoval]:
    """Delete these volumes of a removed stack. Raises errors of the whole cluster, such as a lost quorum.

    A volume that lacks the stack's label is spared, unless it is one of those `declared` by the project's files.
    """
    deadline = asyncio.get_running_loop().time() + STOP_TIMEOUT_SECONDS
    removals = []
    for volume in volumes:
        request = pb.RemoveStackVolumeRequest(
            stack=stack,
            name=volume.name,
            node_id=volume.node_id,
            is_declared=volume.name in declared,
            reads_copy_id=previous_release.MANAGERS_NEED_CLIENT_FLAGS,
        )
        try:
            removals.append(await _remove(client, request, volume, deadline))
        except (NoLeader, Unreachable):
            raise
        except SwarmError as error:
            removals.append(VolumeRemoval(volume, ". ".join(filter(None, (error.message, error.remedy)))))
    return removals


async def _remove(
    client: ControlClient, request: pb.RemoveStackVolumeRequest, volume: StackVolume, deadline: float
) -> VolumeRemoval:
    while True:
        response = await _stub(client).RemoveStackVolume(request, timeout=QUERY_TIMEOUT_SECONDS)
        if not response.is_stopping:
            return VolumeRemoval(volume, note=response.note, is_spared=response.is_spared, copy_id=response.copy_id)
        if asyncio.get_running_loop().time() >= deadline:
            problem = f"tasks on node {volume.node_name} still use it"
            return VolumeRemoval(volume, f"{problem}. Repeat the command when they have stopped.")
        await asyncio.sleep(_POLL_SECONDS)


async def remove_node_volume(client: ControlClient, name: str, *, node: str, dry_run: bool = False) -> str:
    """Delete a `local` volume on any node, and return a note on the data that remains. Raises SwarmError."""
    request = pb.RemoveNodeVolumeRequest(name=name, node=node, dry_run=dry_run)
    response = await _stub(client).RemoveNodeVolume(request, timeout=QUERY_TIMEOUT_SECONDS)
    if response.is_stopping:
        raise FailedPrecondition(
            f"containers of tasks on node {node} still mount volume {name}",
            remedy=f"Repeat the command when they are gone. `pyswarm node ps {node}` lists the tasks.",
        )
    note: str = response.note
    return note


async def query_folder(
    client: ControlClient, stack: str, volume: StackVolume, **query: Any
) -> runtime_pb2.FolderStatus:
    """Ask a volume's node about its merges. `query` has the other fields of `FolderQuery`. Raises SwarmError."""
    folder = runtime_pb2.FolderQuery(volume=volume.name, **query)
    request = pb.QueryFolderRequest(stack=stack, node_id=volume.node_id, query=folder)
    status: runtime_pb2.FolderStatus = await _stub(client).QueryFolder(request, timeout=QUERY_TIMEOUT_SECONDS)
    return status


async def image_volumes_on_nodes(client: ControlClient, image: str, services: Sequence[str]) -> list[str] | None:
    """Return the paths of an image's `VOLUME`s, or None if neither the cluster nor these services have the image."""
    request = pb.GetImageVolumesRequest(reference=image, services=services)
    response = await _stub(client).GetImageVolumes(request, timeout=CALL_TIMEOUT_SECONDS)
    return list(response.volumes.paths) if response.HasField("volumes") else None


def _stub(client: ControlClient) -> Any:
    return service_stub(client.channel, pb, "StackVolumes")
