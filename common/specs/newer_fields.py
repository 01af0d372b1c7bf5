"""Keep a client of an earlier release from removing the settings that it does not know (pure).

A client updates a service by reading its spec and writing it back. The second release's Docker API drops unknown fields
when it does so: the service would lose its sidecars, and a secret in a variable would become a file. An update that
removes all newer fields is therefore refused, unless the request sets `removes_newer_fields`.

The third release knows routes but not their options, and would open a protected site. That has a flag of its own.
The fourth does not know `inherit`, so a route stops inheriting only by saying so. Its Docker API drops the fields of
format 5, such as the user namespace, so these are also checked by themselves, as are those of format 7.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.values.routes import format_address, route_key
from pyswarm.proto.errors import FailedPrecondition, Reason
from pyswarm.proto.model.confinement import OF_THE_NODE
from pyswarm.proto.model.fields import names_used
from pyswarm.proto.model.routes import NO_OPTIONS
from pyswarm.proto.model.spec import Companion, ServiceSpec, spec_fields
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import types_pb2

_LABELS: Final = {
    name: field.label or name.partition(".")[2]
    for name, field in spec_fields().items()
    if field.since >= 3 and field.guarded
}
_UNKNOWN_TO_LATER_RELEASES: Final = tuple(
    frozenset(name for name in _LABELS if spec_fields()[name].since >= format) for format in (5, 7)
)


def removes_newer_fields(stored: ServiceSpec, updated: ServiceSpec) -> bool:
    return bool(_removed_fields(stored, updated))


def check_keeps_newer_fields(stored: ServiceSpec, updated: ServiceSpec) -> None:
    """Raise FailedPrecondition for an update that looks like an older client's."""
    if removed := _removed_fields(stored, updated):
        raise FailedPrecondition(
            f"this update would remove settings of service {stored.name} that the client may not know: "
            f"{', '.join(removed)}",
            remedy="Upgrade the client. To remove them on purpose, set `removes_newer_fields` in the API request.",
        )


def removes_route_options(stored: ServiceSpec, updated: ServiceSpec) -> bool:
    """Whether a route that had options remains, and no route has any."""
    with_options = {(route.host, route.path) for route in stored.endpoint_spec.routes if route.options != NO_OPTIONS}
    routes = updated.endpoint_spec.routes
    has_remaining_route = any((route.host, route.path) in with_options for route in routes)
    return has_remaining_route and all(route.options == NO_OPTIONS for route in routes)


def check_keeps_route_options(stored: ServiceSpec, updated: ServiceSpec) -> None:
    """Raise FailedPrecondition for an update that looks like that of a client which does not know route options."""
    if removes_route_options(stored, updated):
        raise FailedPrecondition(
            f"this update would remove the options of the routes of service {stored.name}, such as a password, "
            "which the client may not know",
            remedy="Upgrade the client, or the node whose Docker API it uses. "
            "To remove them on purpose, set `removes_route_options` in the API request.",
            reason=Reason.REMOVES_ROUTE_OPTIONS,
        )


def check_keeps_inheritance(stored: ServiceSpec, updated: ServiceSpec) -> None:
    """Raise FailedPrecondition if a route would stop inheriting without saying so."""
    inheriting = {route_key(route) for route in stored.endpoint_spec.routes if route.options.inherits}
    for route in updated.endpoint_spec.routes if inheriting else ():
        if not route.options.inherit and route_key(route) in inheriting:
            raise FailedPrecondition(
                f"this update would remove `inherit` from route {format_address(route)}, which could open it",
                remedy="Keep it, or write `inherit: false` if the path is to have only its own options. If you did not "
                "remove it, upgrade the client, or the node whose Docker API it uses.",
            )


def has_stripped_task_volume(updated: ServiceSpec) -> bool:
    """Whether an older client has turned a task volume into a tmpfs with a source, which validation refuses."""
    return any(mount.type is MountType.TMPFS and mount.source for mount in updated.task_template.container_spec.mounts)


def clear_userns_host(task: types_pb2.TaskSpec) -> bool:
    """Remove `userns_mode: host`, which only opts out of a default, and return whether the message had it.

    Managers and agents up to 0.4.0 would refuse the field.
    """
    containers = (task.container_spec, *(companion.container_spec for companion in task.companions))
    opted_out = [container for container in containers if container.user_namespace == OF_THE_NODE]
    for container in opted_out:
        container.ClearField("user_namespace")
    return bool(opted_out)


def _removed_fields(stored: ServiceSpec, updated: ServiceSpec) -> list[str]:
    """Return the fields that the update removes, if they are all that some earlier release does not know."""
    if (newer := _newer_fields(stored)) and not _newer_fields(updated):
        return newer
    for names in _UNKNOWN_TO_LATER_RELEASES:
        if (newest := names_used(stored, names)) and not names_used(updated, names):
            return [_LABELS[name] for name in dict.fromkeys(newest)]
    return []


def _newer_fields(spec: ServiceSpec) -> list[str]:
    """Return the newer fields that the spec uses. All companion settings are reported as the one field `companions`."""
    template = replace(spec.task_template, companions=(Companion(),) if spec.task_template.companions else ())
    used = names_used(replace(spec, task_template=template), frozenset(_LABELS))
    return [label for name, label in _LABELS.items() if name in used]
