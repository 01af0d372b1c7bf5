"""Add file positions to the managers' refusals of a stack (common/specs/refusals.py). Pure."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from pyswarm.cli.compose.containers.companions import companion_entries
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.routes import is_route
from pyswarm.common.specs.refusals import Refusal, parse_refusal
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import PermissionDenied, Reason

_KEYS: Final[Mapping[str, tuple[str, ...]]] = {
    "mounts": ("volumes", "tmpfs"),
    "secrets": ("secrets", "environment"),
    "capability_add": ("cap_add",),
    "labels": ("labels", "deploy.labels"),
    "networks": ("networks", "network_mode"),
    "endpoint_spec.ports": ("ports",),
    "endpoint_spec.routes": ("ports",),
    "placement.affinities": ("deploy.placement.affinities",),
    "log_driver.name": ("logging.driver",),
    "log_driver.options": ("logging.options",),
    "confinement.device_rules": ("device_cgroup_rules",),
    "confinement.device_requests": (
        "devices",
        "gpus",
        "deploy.resources.reservations.devices",
        "resources.reservations.devices",
    ),
    **{f"confinement.{kind}_namespace": (kind,) for kind in ("pid", "ipc", "uts", "cgroup")},
    **{f"confinement.{field}": ("security_opt",) for field in ("seccomp", "apparmor", "own_paths")},
    "tuning.cpu_realtime_runtime_us": ("cpu_rt_runtime",),
    "tuning.cpu_realtime_period_us": ("cpu_rt_period",),
    "options": ("driver_opts",),
    "subnets": ("ipam.config",),
    "ipam_options": ("ipam.options",),
}
"""Maps a spec field's path to the Compose keys that set it, for the fields whose name differs from the key."""


@contextmanager
def locating_refusals(document: Table | None, stack: str) -> Iterator[None]:
    """Put `FILE:LINE:COLUMN` before each refusal in a PermissionDenied. `document` is `StackFile.document`."""
    try:
        yield
    except PermissionDenied as error:
        if document is None or error.reason != Reason.FIELDS_REFUSED:
            raise
        lines = (_with_position(line, document, stack) for line in error.message.splitlines())
        raise PermissionDenied("\n".join(lines), remedy=error.remedy, reason=error.reason) from error


def _with_position(line: str, document: Table, stack: str) -> str:
    refusal = parse_refusal(line)
    section = None if refusal is None else document.entries.get(f"{refusal.kind}s")
    if refusal is None or not isinstance(section, Table):
        return line
    for key, entry in section.entries.items():
        name = _lookup(entry, "name")
        default = stack_service_name(stack, key) if refusal.kind == "service" else f"{stack}_{key}"
        if refusal.name == (name[1].text if name and isinstance(name[1], Scalar) else default):
            position = _companion_position(entry, refusal, stack) or _position(entry, refusal, stack)
            return f"{position or section.keys[key]}: {line}"
    return line


def _companion_position(service: Node, refusal: Refusal, stack: str) -> FilePosition | None:
    """Return the position of a field `companions.NAME.FIELD`, or of the companion if the field is inherited."""
    for entry in companion_entries(Section(service, "")) if isinstance(service, Table) else ():
        if refusal.field.startswith(prefix := f"companions.{entry.name}."):
            field = refusal.field.removeprefix(prefix)
            return _position(entry.section.table, refusal._replace(field=field), stack) or entry.location
    return None


def _position(entry: Node, refusal: Refusal, stack: str) -> FilePosition | None:
    """Return the position of the list item that the refusal quotes, or else of the field's key."""
    paths = _KEYS.get(refusal.field, (refusal.field.rpartition(".")[2],))
    keys = [key for path in paths if (key := _lookup(entry, path)) is not None]
    quoted = {word.partition("/")[0] or word for word in refusal.message.split()}
    items = (item for _, node in keys if isinstance(node, Sequence) for item in node.items)
    for item in items:
        first = _first_value(item)
        if first and not quoted.isdisjoint((first, f"{stack}_{first}")):
            return item.location
    return keys[0][0] if keys else None


def _lookup(node: Node, path: str) -> tuple[FilePosition, Node] | None:
    """Return the position of the key at a dotted path, and its value."""
    key, _, rest = path.partition(".")
    if not isinstance(node, Table) or key not in node.entries:
        return None
    return _lookup(node.entries[key], rest) if rest else (node.keys[key], node.entries[key])


def _first_value(item: Node) -> str:
    """Return a mount's source, a published port or a route's host, in the short or long syntax; or a plain item."""
    keys = ("source", "published", "host")
    value = next(filter(None, map(item.entries.get, keys)), None) if isinstance(item, Table) else item
    first = value.text.partition(":")[0] if isinstance(value, Scalar) else ""
    return first.partition("/")[0] if is_route(item) else first
