"""Store format versions: what all managers can read during a rolling upgrade (pure).

All managers apply the same entries, so no entry may contain anything that one of them does not know. `Cluster.format`
is the format that they all support. A release that stores something new, or changes what an entry does, increments
FORMAT and lists its additions in SINCE. Those cannot be written until the last manager is upgraded. The leader then
raises the cluster's format (leader/upgrade.py), and an older manager stops at that entry instead of continuing with
incomplete state. Writes that managers initiate themselves must wait for that too.

A new field keeps its default where it is unused, and that default is zero, empty or None. Nothing that a released
version has stored is ever removed: the next version has to read it.
"""

from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import cache
from operator import attrgetter
from typing import Any, Final, get_args

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from pyswarm.manager.store.changes import Change, Delete, Expect
from pyswarm.manager.store.kinds import KIND_NAMED, KINDS
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition

FORMAT: Final = 4
"""What this version reads and writes."""

AUDIT_FORMAT: Final = 3
"""The format from which entries may carry audit records."""

SINCE: Final[Mapping[str, int]] = {
    **{kind.record.__name__: kind.since for kind in KINDS if kind.since > 1},
    "ClusterSpec.data_path_port": 2,
    "ClusterSpec.default_address_pools": 2,
    "ClusterSpec.hidden_from_workers": 2,
    "ClusterSpec.labels": 2,
    "ClusterSpec.mesh_nodes": 2,
    "ClusterSpec.remove_down_nodes_after_seconds": 2,
    "ClusterSpec.subnet_size": 2,
    "ClusterSpec.without_effect": 2,
    "ContainerSpec.confinement": 2,
    "ContainerSpec.domainname": 2,
    "ContainerSpec.new_privileges": 2,
    "ContainerSpec.tuning": 2,
    "Mount.create_source": 2,
    "Mount.non_recursive": 2,
    "Mount.propagation": 2,
    "Mount.read_only_non_recursive": 2,
    "Mount.subpath": 2,
    "Mount.tmpfs_options": 2,
    "Mount.volume": 2,
    "Node.agent_certificate_since": 2,
    "Node.manager_certificate_since": 2,
    "Node.number": 2,
    "NodeDescription.allowance": 2,
    "NodeDescription.data_path": 2,
    "NodeStatus.has_left": 2,
    "NodeStatus.network_troubles": 2,
    "Service.as_sent": 2,
    "Service.hold": 2,
    "Service.virtual_addresses": 2,
    "ServiceSpec.depends_on": 2,
    "ServiceSpec.volume_policy": 2,
    "Stack.networks": 2,
    "Stack.previous_networks": 2,
    "Task.addresses": 2,
    "TaskSpec.networks": 2,
    "TaskStatus.is_shut": 2,
    "Cluster.logins": 3,
    "Cluster.restored_at": 3,
    "ClusterImage.architecture": 3,
    "ContainerSpec.credential_spec": 3,
    "ContainerSpec.expand_variables": 3,
    "ContainerSpec.isolation": 3,
    "ContainerSpec.run_as_non_root": 3,
    "EndpointSpec.routes": 3,
    "FailureAction.RETRY": 3,
    "HealthConfig.headers": 3,
    "Mount.create_subpath": 3,
    "Mount.exclusive": 3,
    "Mount.in_memory": 3,
    "MountType.TASK": 3,
    "NetworkReference.port_map": 3,
    "NetworkReference.ready_aliases": 3,
    "NetworkReference.task_aliases": 3,
    "Node.trust": 3,
    "NodeDescription.allocatable": 3,
    "NodeDescription.features": 3,
    "NodeDescription.instance_id": 3,
    "NodeDescription.runtime": 3,
    "NodeStatus.conditions": 3,
    "NodeStatus.is_restarting": 3,
    "RootCA.external_cas": 3,
    "RootCA.rotation": 3,
    "RootCA.ticket_key_pem": 3,
    "SecretReference.variable": 3,
    "Service.logins": 3,
    "ServiceSpec.autoscale": 3,
    "ServiceSpec.stable_slots": 3,
    "Stack.replaced_payloads": 3,
    "Task.drain_connections_until": 3,
    "TaskSpec.companions": 3,
    "TaskSpec.fs_group": 3,
    "TaskSpec.main_container": 3,
    "TaskStatus.host_ports": 3,
    "TaskStatus.node_condition": 3,
    "NodeStatus.reason": 4,
    "StateReason": 4,
    "Task.port_wait": 4,
    "Task.stop_reason": 4,
    "TaskStatus.reason": 4,
    "UpdateStatus.reason": 4,
    "VolumeCopy.origin": 4,
    "TaskStatus.listeners": 4,
    "Backup.is_protected": 4,
    "ClusterVolume.replicated_at": 4,
    "ClusterVolume.snapshot_attempted_at": 4,
    "ClusterVolume.snapshot_error": 4,
    "VolumeHome.host_paths": 4,
    "VolumeHome.writer_id": 4,
    "VolumeHome.written_volumes": 4,
    "VolumeSnapshot.is_scheduled": 4,
}
"""The format that introduced each kind of object (see kinds.py) or change ("Reserve"), field ("TaskSpec.gpus") or enum
value ("Role.WITNESS").
"""

_DESCRIPTIONS: Final[Mapping[str, str]] = {
    "ClusterVolume.snapshot_attempted_at": "the option snapshot-schedule",
    "EndpointSpec.routes": "a route",
    "FailureAction.RETRY": "the failure action retry, which Kubernetes workloads use,",
    "Mount.exclusive": "an exclusive mount",
    "NodeDescription.runtime": "a node that uses Docker Engine",
    "Proxy": "the proxy of routes",
    "ServiceSpec.stable_slots": "stable_slots, which every StatefulSet uses,",
    "Stack.replaced_payloads": "changing the content of a stack's secret or config in a deploy",
}
"""Users' words for the names in SINCE that a request can reach without meeting a more specific check first."""


class ManagerTooOld(FailedPrecondition):
    """This version cannot read the replicated state, and must not continue without it."""

    remedy = (
        "Install the version that the other managers run on this machine, then restart its pyswarmd: "
        "the manager resumes where it stopped, and containers are not touched."
    )


class NotUpgradedYet(FailedPrecondition):
    remedy = "Upgrade the remaining managers (`pyswarm node ls` shows versions), then try again."


def check_readable(snapshot: Snapshot, max_format: int | None = None) -> None:
    """Raise ManagerTooOld if the cluster's format is newer than `max_format`, by default this version's."""
    max_format = FORMAT if max_format is None else max_format
    if snapshot.cluster is not None and snapshot.cluster.format > max_format:
        raise ManagerTooOld(f"the managers store format {snapshot.cluster.format}, and this one reads {max_format}")


def can_store(snapshot: Snapshot, name: str) -> bool:
    """Return whether all managers can read the field or kind that `SINCE` lists under this name."""
    return snapshot.cluster is None or snapshot.cluster.format >= SINCE[name]


def check_writable(changes: Iterable[Change], snapshot: Snapshot) -> None:
    """Raise NotUpgradedYet when `changes` hold something that not all managers can read."""
    cluster = snapshot.cluster
    if cluster is None or cluster.format >= FORMAT:
        return
    new_names = frozenset(name for name, since in SINCE.items() if since > cluster.format)
    for change in changes:
        if name := _new_feature_in(change, new_names):
            raise NotUpgradedYet(f"{_DESCRIPTIONS.get(name, name)} is not available until all managers are upgraded")


def _new_feature_in(value: object, new_names: frozenset[str]) -> str:
    """Return one of `new_names` that the value uses, or ""."""
    if isinstance(value, Struct):
        return _finder(type(value), new_names)(value)
    if isinstance(value, Enum):
        name = f"{type(value).__name__}.{value.name}"
        return name if name in new_names else ""
    if isinstance(value, tuple):
        return next(filter(None, (_new_feature_in(each, new_names) for each in value)), "")
    return ""


@cache
def _finder(record: type[Struct], new_names: frozenset[str]) -> Callable[[Any], str]:
    """Return `_new_feature_in` for the records of one class."""
    if record.__name__ in new_names:
        return lambda _: record.__name__
    if record in (Delete, Expect):
        return lambda change: name if (name := KIND_NAMED[change.kind].record.__name__) in new_names else ""
    checks = [
        (name in new_names and name, attrgetter(path), default)
        for name, path, default in _fields_to_check(record, new_names)
    ]

    def find(value: Any) -> str:
        for name, read, default in checks:
            if (field_value := read(value)) != default and (
                used_name := name or _new_feature_in(field_value, new_names)
            ):
                return used_name
        return ""

    if len(checks) < 2:
        return find
    # Most records use nothing new: one comparison settles that, however many fields are new.
    _, paths, defaults = zip(*_fields_to_check(record, new_names), strict=True)
    read_all = attrgetter(*paths)
    return lambda value: "" if read_all(value) == defaults else find(value)


@cache
def _fields_to_check(record: type[Struct], new_names: frozenset[str]) -> tuple[tuple[str, str, object], ...]:
    """Return the full name, path and default of each field that is new or may contain something new.

    During an upgrade every write is checked. Most are task updates, which have few such fields.
    """
    owners = {name.partition(".")[0] for name in new_names}
    results: list[tuple[str, str, object]] = []
    for field in fields(record):
        name = f"{record.__name__}.{field.name}"
        if name not in new_names and _is_record(field.type) and field.type.__name__ not in new_names:
            results += [
                (full, f"{field.name}.{path}", default)
                for full, path, default in _fields_to_check(field.type, new_names)
            ]
        elif name in new_names or not owners.isdisjoint(kind.__name__ for kind in _nested_types(field.type)):
            default = field.default if field.default_factory is NODEFAULT else field.default_factory()
            results.append((name, field.name, default))
    return tuple(results)


def _is_record(annotation: Any) -> bool:
    return isinstance(annotation, type) and issubclass(annotation, Struct)


@cache
def _nested_types(annotation: Any) -> frozenset[type]:
    """Return the records and enumerations that a value of this type may hold, at any depth."""
    types: set[type] = set()
    pending = [annotation]
    while pending:
        part = pending.pop()
        pending += get_args(part)
        if isinstance(part, type) and issubclass(part, Struct | Enum) and part not in types:
            types.add(part)
            if issubclass(part, Struct):
                pending += [field.type for field in fields(part)]
    return frozenset(types)
