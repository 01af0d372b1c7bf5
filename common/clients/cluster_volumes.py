"""Create, find, update and remove cluster volumes, for the CLI and the Docker API."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from pyswarm.common.docker_api.cluster_volume_json import ClusterVolumeInfo
from pyswarm.common.problems import raise_if_any
from pyswarm.common.specs.storage.cluster_volumes import cluster_option_problems
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import InvalidArgument, SwarmError
from pyswarm.proto.model.volumes import ManagedVolume
from pyswarm.proto.v1 import volumes_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.volumes_pb2_grpc import VolumesAsyncStub

_CALL_SECONDS: Final = 15.0
_OPTIONAL_CALL_SECONDS: Final = 3.0


class ClusterVolumesClient:
    def __init__(self, stub: "VolumesAsyncStub") -> None:
        self._stub = stub

    async def find(self, name: str) -> ClusterVolumeInfo | None:
        """Return the volume with this name or full id."""
        if name and (matches := await self._list(name)):
            return matches[0]
        return next((info for info in await self._list() if info.volume.id == name), None) if name.isalnum() else None

    async def list_or_warn(self) -> tuple[list[ClusterVolumeInfo], list[str]]:
        """Return the volumes, or a warning if the call fails, so that local volumes can be listed without a leader."""
        try:
            return await self._list(timeout_seconds=_OPTIONAL_CALL_SECONDS), []
        except SwarmError as error:
            return [], [f"cluster volumes are not listed: {error.message}"]

    async def create(self, name: str, *, options: Mapping[str, str], labels: Mapping[str, str]) -> ManagedVolume:
        if not name:
            raise InvalidArgument("a cluster volume needs a name", remedy="Give the name that services will mount.")
        raise_if_any(f"volume {name}", cluster_option_problems(options))
        request = pb.CreateClusterVolumeRequest(name=name, options=options, labels=labels)
        return from_message(await self._stub.CreateClusterVolume(request, timeout=_CALL_SECONDS), ManagedVolume)

    async def update(self, name: str, options: Mapping[str, str], *, version: int = 0) -> None:
        """Change only these options. An empty value restores the default."""
        request = pb.UpdateClusterVolumeRequest(name=name, options=options, version=version)
        await self._stub.UpdateClusterVolume(request, timeout=_CALL_SECONDS)

    async def remove(self, name: str) -> bool:
        """Return whether there was such a volume. Its nodes delete the data afterwards."""
        if (info := await self.find(name)) is not None:
            request = pb.RemoveClusterVolumeRequest(name=info.volume.name)
            await self._stub.RemoveClusterVolume(request, timeout=_CALL_SECONDS)
        return info is not None

    async def _list(self, name: str = "", *, timeout_seconds: float = _CALL_SECONDS) -> list[ClusterVolumeInfo]:
        request = pb.ListManagedVolumesRequest(name=name)
        response = await self._stub.ListManagedVolumes(request, timeout=timeout_seconds)
        return [
            ClusterVolumeInfo(from_message(message, ManagedVolume), response.cluster_status[index])
            for index, message in enumerate(response.volumes)
            if message.HasField("cluster")
        ]
