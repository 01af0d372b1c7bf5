"""The lowest role that may call each route (pure). A route that is not listed is refused to every user.

This is only the first check. The routes that are open to viewers and operators call the manager as the user, and the
manager decides which objects the user may see and change. All other routes use this node's daemons as root.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.users import UserRole, UserSpec


class Permission(NamedTuple):
    role: UserRole
    is_audited: bool = False
    """Whether this server audits an admin's request: it changes this node or reads its files without the manager."""


_VIEWER: Final = (
    "GET /_ping", "GET /version", "GET /info", "GET /events", "GET /swarm",
    "GET /nodes", "GET /nodes/{name}",
    "GET /services", "GET /services/{name}", "GET /services/{name}/logs",
    "GET /tasks", "GET /tasks/{name}", "GET /tasks/{name}/logs",
    "GET /secrets", "GET /secrets/{name}",
    "GET /configs", "GET /configs/{name}",
    "GET /networks", "GET /networks/", "GET /networks/{name}",
)  # fmt: skip

_OPERATOR: Final = (
    "POST /nodes/{name}/update",
    "POST /services/create", "POST /services/{name}/update", "DELETE /services/{name}",
    "POST /secrets/create", "POST /secrets/{name}/update", "DELETE /secrets/{name}",
    "POST /configs/create", "POST /configs/{name}/update", "DELETE /configs/{name}",
    # Docker's CLI uses this route to pin a service's image.
    "GET /distribution/{name}/json",
)  # fmt: skip

_OPERATOR_AUDITED: Final = ("POST /networks/create", "DELETE /networks/{name}")
"""These routes are audited because an admin can also use them to create and remove this node's local networks."""

_ADMIN: Final = (
    # The manager records these itself.
    "POST /swarm/update", "GET /swarm/unlockkey", "DELETE /nodes/{name}", "PUT /volumes/{name}",
    "GET /system/df", "POST /auth",
    "GET /containers/json", "GET /containers/{name}/json", "GET /containers/{name}/logs", "GET /containers/{name}/top",
    "GET /containers/{name}/stats", "GET /containers/{name}/changes", "HEAD /containers/{name}/archive",
    "POST /containers/{name}/wait", "POST /containers/{name}/resize",
    "GET /exec/{name}/json", "POST /exec/{name}/resize",
    "GET /images/json", "GET /images/search", "GET /images/{name}/json", "GET /images/{name}/history",
    "GET /volumes", "GET /volumes/{name}",
    "POST /session", "POST /build/cancel",
    # Not supported.
    "GET /containers/{name}/checkpoints", "POST /containers/{name}/checkpoints",
    "GET /plugins", "GET /plugins/privileges", "POST /plugins/pull", "POST /plugins/create", "GET /plugins/{name}/json",
    "DELETE /plugins/{name}", "POST /plugins/{name}/enable", "POST /plugins/{name}/disable",
    "POST /plugins/{name}/push", "POST /plugins/{name}/set", "POST /plugins/{name}/upgrade",
)  # fmt: skip

_ADMIN_AUDITED: Final = (
    "POST /swarm/init", "POST /swarm/join", "POST /swarm/leave", "POST /swarm/unlock",
    "POST /containers/create", "POST /containers/prune", "DELETE /containers/{name}",
    "POST /containers/{name}/start", "POST /containers/{name}/stop", "POST /containers/{name}/restart",
    "POST /containers/{name}/kill", "POST /containers/{name}/pause", "POST /containers/{name}/unpause",
    "POST /containers/{name}/rename", "POST /containers/{name}/update",
    "POST /containers/{name}/attach", "GET /containers/{name}/attach/ws",
    "POST /containers/{name}/exec", "POST /exec/{name}/start",
    "GET /containers/{name}/archive", "PUT /containers/{name}/archive", "GET /containers/{name}/export",
    "POST /images/create", "POST /images/load", "POST /images/prune", "DELETE /images/{name}",
    "POST /images/{name}/tag", "POST /images/{name}/push", "GET /images/get", "GET /images/{name}/get",
    "POST /commit", "POST /build", "POST /build/prune", "POST /grpc",
    "POST /volumes/create", "POST /volumes/prune", "DELETE /volumes/{name}",
    "POST /networks/prune", "POST /networks/{name}/connect", "POST /networks/{name}/disconnect",
)  # fmt: skip

PERMISSIONS: Final[Mapping[str, Permission]] = {
    **dict.fromkeys(_VIEWER, Permission(UserRole.VIEWER)),
    **dict.fromkeys(_OPERATOR, Permission(UserRole.OPERATOR)),
    **dict.fromkeys(_OPERATOR_AUDITED, Permission(UserRole.OPERATOR, is_audited=True)),
    **dict.fromkeys(_ADMIN, Permission(UserRole.ADMIN)),
    **dict.fromkeys(_ADMIN_AUDITED, Permission(UserRole.ADMIN, is_audited=True)),
}
"""Keyed by `Route.pattern`."""


class RoleTooLow(PermissionDenied):
    """A refusal by the API server, which the manager has not seen and so has not recorded."""


def authorize(user: UserSpec, pattern: str) -> Permission:
    """Return the route's permission if the user has it. Raises RoleTooLow."""
    permission = PERMISSIONS.get(pattern)
    if permission is None:
        raise RoleTooLow(f"{pattern} is not available with a user certificate", remedy="Run it as root on the node.")
    if user.role < permission.role or (permission.role is UserRole.ADMIN and not is_admin(user)):
        raise role_too_low(user, pattern, permission.role)
    return permission


def is_admin(user: UserSpec) -> bool:
    return user.role is UserRole.ADMIN and not user.is_scoped


def role_too_low(user: UserSpec, action: str, needed: UserRole) -> RoleTooLow:
    role = needed.name.lower()
    return RoleTooLow(
        f"{action} needs the role {role}, and user {user.name} has the role {user.role.name.lower()}",
        remedy=f"Ask an admin to do it, or to run `pyswarm user update --role {role} {user.name}`.",
    )
