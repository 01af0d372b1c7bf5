"""Ask the managers which volumes a stack has."""

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.stack_volumes import list_stack_volumes
from pyswarm.cli.projects.mounts.model import DeployedMounts
from pyswarm.common.specs.volume_options import is_named_volume
from pyswarm.proto.model.spec import mounts_of


async def fetch_deployed(client: ControlClient, stack: str) -> DeployedMounts:
    services = await client.services(stack=stack)
    volumes = await list_stack_volumes(client, stack)
    mounts = (mount for service in services for mount in mounts_of(service.spec.task_template))
    return DeployedMounts(
        frozenset(volume.name for volume in volumes),
        tuple(filter(is_named_volume, mounts)),
    )
