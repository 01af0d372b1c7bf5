"""Give a name to an anonymous volume of a container that Docker Engine runs.

The Engine cannot rename a volume. So its directory becomes that of a new one, and the container's mount follows it.
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path

from pyswarm.common.specs.storage.replica_volumes import spare_volume_name
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.docker.engine.client import EngineClient
from pyswarm.worker.docker.engine.containers import InspectedContainer


async def adopt_volume(client: EngineClient, container: InspectedContainer, request: pb.AdoptVolumeRequest) -> bool:
    """See `RuntimePort.adopt_volume`. Can be repeated. Raises SwarmError."""
    mounts = (mount for mount in container.json.each("Mounts") if mount.text("Destination") == request.target)
    mount = next((mount for mount in mounts if mount.text("Type") == "volume"), None)
    if mount is None:
        return False

    named = await _create(client, request.name, request.labels)
    anonymous = Path(mount.text("Source"))
    try:
        if anonymous != named and path_exists(anonymous):
            if any(named.iterdir()):
                spare = await _create(client, spare_volume_name(request.name, request.task_id), {})
                await asyncio.to_thread(named.rename, spare)
            # A link in its place would make the Engine delete the files with the container.
            await asyncio.to_thread(anonymous.rename, named)
    except OSError as error:
        raise FailedPrecondition(f"failed to move {anonymous} into volume {request.name}: {error.strerror}") from error
    return True


async def _create(client: EngineClient, name: str, labels: Mapping[str, str]) -> Path:
    """Return the directory of the volume, which may exist already."""
    action = f"create volume {name}"
    await client.call("POST", "/volumes/create", action=action, body={"Name": name, "Labels": dict(labels)})
    return Path((await client.get(f"/volumes/{name}", action=action)).text("Mountpoint"))
