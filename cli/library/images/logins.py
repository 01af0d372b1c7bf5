"""Store and remove credentials for private registries, of this node or of the whole cluster."""

import os

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import require_inside_node
from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.runtime import connect_runtime
from pyswarm.cli.settings import Settings
from pyswarm.common.node.logins.registry_logins import MACHINE_IDENTITY, read_logins, write_logins
from pyswarm.common.sudo import sudo_remedy
from pyswarm.common.values.image_reference import login_key
from pyswarm.proto.errors import NotFound, PermissionDenied
from pyswarm.proto.model.logins import Login


def check_login_access(settings: Settings, *, writes: bool) -> None:
    """Refuse a user who may not use the node's logins, before asking for a password."""
    file = settings.paths.registry_logins
    nearest = next(path for path in (file, *file.parents) if os.path.exists(path))
    if not os.access(nearest, os.W_OK if writes else os.R_OK):
        require_inside_node(settings, "in a lab with root, a command for a node's own logins")
        raise PermissionDenied(
            f"this node's registry logins in {file} are for root only",
            remedy=f"{sudo_remedy()} For the logins of services, use --cluster on a manager.",
        )


async def log_in_node(settings: Settings, host: str, credentials: Login) -> bool:
    """Return whether the login was verified, which needs the runtime."""
    file = settings.paths.registry_logins
    logins = read_logins(file)
    is_verified = is_served(settings.paths.runtime_socket)
    if is_verified:
        async with connect_runtime(settings) as runtime:
            await runtime.check_login(host, credentials.password)
    logins.setdefault("auths", {})[login_key(host)] = {"auth": credentials.password}
    logins.get(MACHINE_IDENTITY, {}).pop(host.lower(), None)  # it would take precedence
    write_logins(file, logins)
    return is_verified


def log_out_node(settings: Settings, host: str) -> bool:
    file = settings.paths.registry_logins
    check_login_access(settings, writes=False)
    logins = read_logins(file)
    stored = logins.get("auths", {}).pop(login_key(host), None)
    identity = logins.get(MACHINE_IDENTITY, {}).pop(host.lower(), None)
    if stored is None and identity is None:
        return False
    write_logins(file, logins)
    return True


async def log_out_cluster(settings: Settings, host: str) -> bool:
    async with connect(settings) as client:
        try:
            await client.remove_registry_login(host)
        except NotFound:
            return False
    return True
