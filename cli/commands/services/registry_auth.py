"""`--with-registry-auth`: find the user's logins for the images of services, to be stored with them."""

import os
from collections.abc import Sequence
from pathlib import Path

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.stored_logins import LOGIN_NOT_STORED, StoredLogins
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import SwarmError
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
    """Return this node's login, or else the one from the user's `docker login`."""
    from pyswarm.common.node.login_lookup import find_login, load_logins

    docker_directory = Path(os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker"))
    # A context may point to a different cluster, which must not receive this node's logins.
    node_files = [settings.paths.registry_logins] if settings.context is None else []
    for file in (*node_files, docker_directory / "config.json"):
        if not os.access(file, os.R_OK):
            continue  # only root may read the node's logins
        try:
            if (login := await find_login(load_logins(file), registry)) != ANONYMOUS:
                return login
        except SwarmError as error:
            echo_warnings([error.message])
    return ANONYMOUS
