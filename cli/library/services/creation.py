"""Create a service: pin its images, and warn of what it needs that no node offers."""

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.library.services.image_pinning import pin_images
from pyswarm.cli.library.services.registry_auth import logins_to_send
from pyswarm.cli.settings import Settings
from pyswarm.common.specs.port_notices import default_access_notices
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec


async def submit_service(
    settings: Settings, client: ControlClient, spec: ServiceSpec, *, resolve: str, with_logins: bool
) -> Service:
    logins = await logins_to_send(settings, [spec]) if with_logins else {}
    (spec,) = await pin_images(settings, client, [spec], when=resolve, logins=logins)
    notices.warn_each(await unmet_needs(client, [spec]))
    created = await client.create_service(spec, logins=logins)
    notices.warn_each(default_access_notices(None, created))
    return created
