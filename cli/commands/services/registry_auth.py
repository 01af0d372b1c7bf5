"""`--with-registry-auth`: find the user's logins for the images of services, to be stored with them."""

from collections.abc import Sequence

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.registry_logins import find_callers_login
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.stored_logins import LOGIN_NOT_STORED, StoredLogins
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.model.spec import ServiceSpec, images_of


async def logins_to_send(settings: Settings, client: ControlClient, specs: Sequence[ServiceSpec]) -> dict[str, Login]:
    """Return the logins by registry. A problem causes a warning only, because the nodes may have logins of their own.

    Raises InvalidReference, and SwarmError if the manager cannot be asked.
    """
    registries = sorted({parse_reference(image).registry for spec in specs for image in images_of(spec.task_template)})
    logins = {registry: login for registry in registries if (login := await _find(settings, registry)) != ANONYMOUS}
    if not logins:
        names = ", ".join(registries)
        command = "pyswarm login" if settings.context is None else "docker login"
        echo_warnings([f"--with-registry-auth found no login for {names}: run `{command}` first if it needs one"])
    elif not await StoredLogins(client.channel).can_store():
        echo_warnings([LOGIN_NOT_STORED])
        return {}
    return logins


async def _find(settings: Settings, registry: str) -> Login:
    return await find_callers_login(settings, registry, warn=lambda message: echo_warnings([message]))
