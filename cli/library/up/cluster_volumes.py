"""What `up` adds for a project with cluster volumes. Other projects do not load this module and its imports."""

from collections.abc import Collection

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.view.volumes.cluster_volumes import conversion_failure
from pyswarm.proto.errors import SwarmError


async def find_failed_conversion(client: ControlClient, services: Collection[str]) -> SwarmError | None:
    """Return the error if a volume of these services has failed to get or to lose `standby: sync`."""
    return conversion_failure(await VolumesClient(client).reports(), services)
