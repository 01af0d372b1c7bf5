"""Ask the managers which volumes a stack has."""

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.projects.mounts.model import DeployedMounts
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import MountType


async def fetch_deployed(client: ControlClient, stack: str) -> DeployedMounts:
    from pyswarm.cli.client.stack_volumes import list_stack_volumes

    services = await client.services(stack=stack)
    volumes = await list_stack_volumes(client, stack)
    mounts = (mount for service in services for mount in mounts_of(service.spec.task_template))
    return DeployedMounts(
        frozenset(volume.name for volume in volumes),
        {mount.source: mount for mount in mounts if mount.type is MountType.VOLUME and mount.source},
    )
