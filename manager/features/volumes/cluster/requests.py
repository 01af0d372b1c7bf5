"""Plan the requests that only cluster volumes have (pure). ../requests.py has those that both drivers share."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from pyswarm.common.rules.node_support.rootless import CLUSTER_VOLUME, is_rootless_cluster, needs_root
from pyswarm.common.specs.storage.backup_labels import OFF
from pyswarm.common.specs.storage.cluster_volumes import GROUP_OPTIONS, check_has_backup_target
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.manager.core.ownership.dependents import Dependents
from pyswarm.manager.core.ownership.references import Need
from pyswarm.manager.core.ownership.volume_names import VolumeUse
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import (
    SNAPSHOTS_MAX,
    cluster_of,
    current_operation,
    find_cluster_volume,
    may_fail_over,
    with_cluster,
    without_snapshot,
)
from pyswarm.manager.core.volumes.data_sources import SourceKind, data_sources, newer_sources, recovery_steps
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.features.volumes.cluster.builders import (
    marked_for_removal,
    new_cluster_volume,
    replacing_operation,
    start_snapshot,
    switchover,
    with_options,
)
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.standbys import cluster_set, failover_node
from pyswarm.manager.features.volumes.cluster.sync_nodes import check_sync_options
from pyswarm.manager.features.volumes.cluster.takeovers import lossless_standby
from pyswarm.manager.features.volumes.operations import start_changes
from pyswarm.manager.features.volumes.sets import nodes_with_volume, services_using, tasks_using
from pyswarm.manager.features.volumes.transitions import plan_takeover
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.changes import Create, Delete, NewId, Plan, Update
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, OutOfSequence
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, OperationPhase, VolumeSnapshot

_LABEL: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:-]{0,63}")
_POLICY_OPTIONS: Final = {"target": "backup", "schedule": "backup-schedule", "keep": "backup-keep"}


def one_cluster_volume(snapshot: Snapshot, name: str, *, hint: str = "") -> ManagedVolume:
    check_volume_name(name)
    if (volume := find_cluster_volume(snapshot, name)) is None:
        raise NotFound(f"no such cluster volume: {name}", remedy=f"`pyswarm volume ls --cluster` lists them.{hint}")
    return volume


def create(
    snapshot: Snapshot, name: str, *, options: Mapping[str, str], labels: Mapping[str, str], now: float, new_id: NewId
) -> Plan:
    """Plan a new cluster volume. The plan is empty if it exists and the request has the same options or none."""
    check_volume_name(name)
    if is_rootless_cluster(snapshot.nodes()):
        raise needs_root(CLUSTER_VOLUME)
    volume = new_cluster_volume(name, options, labels, now, new_id)
    if (existing := find_cluster_volume(snapshot, name)) is not None:
        lookup.check_not_removing(existing)
        if options and cluster_of(existing).options != cluster_of(volume).options:
            raise AlreadyExists(
                f"cluster volume {name} already exists with other options",
                remedy=f"Change them with `pyswarm volume update {name}`.",
            )
        return Plan()
    if nodes_with_volume(snapshot, name) or current_operation(snapshot, volume) is not None:
        raise AlreadyExists(
            f"a `local` volume {name} already exists",
            remedy="Choose another name. To convert that volume, change its driver to `cluster` in its services.",
        )
    check_has_backup_target(name, options, stored={})
    check_sync_options(snapshot, with_cluster(volume, options={}), options)
    if volume.policy.target:
        lookup.one_target(snapshot, volume.policy.target)
    return Plan((Create(volume),), why=f"cluster volume {name} was created")


def update(
    snapshot: Snapshot, volume: ManagedVolume, options: Mapping[str, str], *, version: int = 0, now: float
) -> Plan:
    """Change the given options. Options that must be equal across a set of volumes are changed for the whole set."""
    lookup.check_not_removing(volume)
    if version and version != volume.version:
        raise OutOfSequence(f"volume {volume.name} is at version {volume.version}, not at {version}")
    changed = [with_options(volume, {**cluster_of(volume).options, **options}, now)]
    check_has_backup_target(volume.name, cluster_of(changed[0]).options, stored=cluster_of(volume).options)
    if changed[0].policy.target not in ("", volume.policy.target):
        lookup.one_target(snapshot, changed[0].policy.target)

    if shared := {key: value for key, value in options.items() if key in GROUP_OPTIONS}:
        others = cluster_set(snapshot, volume)[1:]
        changed += [with_options(vol, {**cluster_of(vol).options, **shared}, now) for vol in others]

    for new in changed:
        check_sync_options(snapshot, one_cluster_volume(snapshot, new.name), cluster_of(new).options)
    changed = [with_cluster(new, conversion_error="") for new in changed]
    return Plan(tuple(map(Update, changed)), why=f"the options of volume {volume.name} were set")


def set_policy(snapshot: Snapshot, volume: ManagedVolume, fields: Mapping[str, Any], *, now: float) -> Plan:
    if fields.get("is_live"):
        raise InvalidArgument(
            f"cluster volume {volume.name} cannot have live backups: it is always backed up from a snapshot",
            remedy="Leave that option out.",
        )
    options = {option: fields[field] for field, option in _POLICY_OPTIONS.items() if field in fields}
    if options.get("backup") == "":
        options = dict.fromkeys(_POLICY_OPTIONS.values(), "") | {"backup": OFF}
    elif volume.policy.is_default and volume.policy.target:
        options.setdefault("backup", volume.policy.target)
    return update(snapshot, volume, options, now=now)


def remove(snapshot: Snapshot, volume: ManagedVolume) -> Plan:
    name = volume.name
    if cluster_of(volume).is_removing:
        return Plan()
    users = users_of_cluster_volume(snapshot, volume)
    if services := [user.spec.name for user in users if isinstance(user, Service)]:
        raise FailedPrecondition(
            f"volume {name} is in use by service {mask_names(*services)}",
            remedy="Remove the service or its mount first.",
        )
    if users and isinstance(users[0], Task):
        raise FailedPrecondition(
            f"volume {name} is in use by task {mask_names(users[0].id)}", remedy="Try again when the task has stopped."
        )
    lookup.check_idle(snapshot, name, volume.node_id)
    if users:
        user = f"{KIND_OF[type(users[0])].name} {mask_names(users[0].id)}"
        raise FailedPrecondition(f"volume {name} is in use by {user}", remedy="Try again when the operation has ended.")
    marked = marked_for_removal(volume)
    change = Update(marked) if cluster_of(marked).pending_jobs else Delete("volume", volume.id, volume.version)
    return Plan((change,), why=f"the removal of volume {name} was requested")


def take_snapshot(snapshot: Snapshot, volume: ManagedVolume, *, label: str, now: float, new_id: NewId) -> Plan:
    """Snapshot all volumes in the set while their tasks are frozen. The snapshot has the same id in each volume."""
    _check_driver(volume, "snapshots")
    if label and not _LABEL.fullmatch(label):
        raise InvalidArgument(
            f"invalid snapshot label {label[:80]!r}",
            remedy="Use up to 64 letters, digits and the characters `_.:-`, starting with a letter or a digit.",
        )
    volumes = cluster_set(snapshot, volume)
    lookup.check_available(snapshot, volumes)
    for member in volumes:
        snapshots, command = cluster_of(member).snapshots, f"`pyswarm volume discard {member.name} ID`"
        if sum(not (snap.is_scheduled or snap.point) for snap in snapshots) >= SNAPSHOTS_MAX:
            raise FailedPrecondition(
                f"volume {member.name} has {SNAPSHOTS_MAX} snapshots that are not scheduled, which is the limit",
                remedy=f"Delete one with {command}.",
            )
        if label and any(snap.label == label for snap in snapshots):
            raise AlreadyExists(
                f"volume {member.name} already has a snapshot {label}",
                remedy=f"Choose another label, or delete that snapshot with {command}.",
            )
    changes = start_snapshot(snapshot, volumes, now, new_id, label=label)
    return Plan(changes, why=f"a snapshot of volume {volume.name} was requested")


def discard_snapshot(snapshot: Snapshot, volume: ManagedVolume, discarded: VolumeSnapshot) -> Plan:
    lookup.check_idle(snapshot, volume.name, volume.node_id)
    volume = without_snapshot(snapshot, volume, discarded)
    return Plan((Update(volume),), why=f"snapshot {discarded.id} of volume {volume.name} is discarded")


def fail_over(snapshot: Snapshot, volume: ManagedVolume, *, pools: PoolReports, now: float, new_id: NewId) -> Plan:
    _check_driver(volume, "standby")
    return plan_takeover(snapshot, volume.node_id, lambda view: _fail_over(view, volume, pools, now, new_id), now=now)


def _fail_over(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports, now: float, new_id: NewId) -> Plan:
    volumes = cluster_set(snapshot, volume)
    for member in volumes:
        lookup.check_idle(snapshot, member.name, member.node_id)
        if not cluster_of(member).epoch and not cluster_of(member).conflict:
            lookup.check_usable(snapshot, member)
    if not any(may_fail_over(snapshot, vol) for vol in volumes):
        raise FailedPrecondition(
            f"volume {volume.name} needs no failover: its node {volume.node_name} is up and has the data",
            remedy=f"`pyswarm volume move {volume.name}` changes its node without losing writes.",
        )

    _check_pair_has_reported(snapshot, volumes, pools)
    why = f"a failover of volume {volume.name} was requested"
    if lossless_standby(snapshot, volumes, pools):
        return Plan(start_changes(snapshot, switchover(OperationKind.FAILOVER, volumes, now, new_id), volumes), why=why)

    node_id = failover_node(snapshot, volumes, pools, now=now)
    if not node_id:
        raise _no_replica_error(snapshot, volumes, pools)
    if not cluster_of(volume).conflict:
        _check_no_newer_copy(snapshot, volume, pools.replica_age_seconds(volume, node_id, now=now), now)

    operation = replacing_operation(OperationKind.FAILOVER, volumes, node_id, now, new_id)
    if any(part.new_device for part in operation.volumes):
        # The data continues in a new device, so that the old one's writes are kept instead of being overwritten.
        parts = tuple(
            replace(part, source_device_id=pools.device(vol, node_id).id)
            for part, vol in zip(operation.volumes, volumes, strict=True)
        )
        if not all(part.new_device and part.source_device_id for part in parts):
            raise _no_replica_error(snapshot, volumes, pools)
        operation = replace(operation, phase=OperationPhase.STOPPING, volumes=parts)
    return Plan(start_changes(snapshot, operation, volumes), why=why)


def _check_pair_has_reported(snapshot: Snapshot, volumes: Sequence[ManagedVolume], pools: PoolReports) -> None:
    """Restored managers cannot tell which node of a device was the primary until each that is up has reported."""
    for volume in volumes:
        cluster = cluster_of(volume)
        if cluster.device is None or not cluster.device.is_unconfirmed:
            continue
        for node_id in (volume.node_id, cluster.standby_node_id):
            if node_id not in pools.by_node and not is_lost(snapshot.node(node_id)):
                raise FailedPrecondition(
                    f"node {name_of_node(snapshot, node_id)} has not yet reported its copy of volume {volume.name}",
                    remedy="Try again in a few seconds.",
                )


def _check_no_newer_copy(snapshot: Snapshot, volume: ManagedVolume, age_seconds: float | None, now: float) -> None:
    """Raise if a retained copy is newer than the standby. A newer backup may be unreachable, so the CLI only warns."""
    if age_seconds is None:
        return
    sources = data_sources(snapshot, volume, standby_at=now - age_seconds)
    if any(source.kind is SourceKind.COPY for source in newer_sources(sources, SourceKind.STANDBY)):
        steps = recovery_steps(
            snapshot, volume, [source for source in sources if source.kind is not SourceKind.STANDBY]
        )
        raise FailedPrecondition(
            f"the standby of volume {volume.name} is older than a saved copy, so a failover would use older data",
            remedy=" ".join((*steps, "To fail over anyway, discard that copy first.")),
        )


def _no_replica_error(snapshot: Snapshot, volumes: Sequence[ManagedVolume], pools: PoolReports) -> FailedPrecondition:
    volume = volumes[0]
    node_id = cluster_of(volume).standby_node_id
    devices = [cluster_of(vol).device for vol in volumes]

    subject = f"the standby of volume {volume.name}, node {name_of_node(snapshot, node_id)},"
    if snapshot.node(node_id) is None:
        message = f"volume {volume.name} has no standby"
    elif is_lost(snapshot.node(node_id)):
        message = f"{subject} is down"
    elif node_id not in pools.by_node:
        return FailedPrecondition(f"{subject} has not reported its snapshots yet", remedy="Try again in a few seconds.")
    elif all(device is not None and device.is_in_sync for device in devices):
        cause = max(pools.device(vol, node_id).error for vol in volumes)
        if not cause:
            return FailedPrecondition(f"{subject} has not attached its disk yet", remedy="Try again in a few seconds.")
        message = f"{subject} has failed: {cause}"
    elif cluster_of(volume).device is not None:
        message = f"{subject} was still catching up, and has no usable copy"
    else:
        incomplete = ", ".join(vol.name for vol in volumes if not pools.replica_epoch(vol, node_id))
        message = f"{subject} has no complete snapshot of {incomplete}"

    if cluster_of(volume).conflict:
        remedy = f"Choose an ID from `pyswarm volume history {volume.name}`, and restore that."
        return FailedPrecondition(message, remedy=remedy)
    sources = data_sources(snapshot, volume)
    others = [source for source in sources if source.kind is not SourceKind.STANDBY or not source.is_reachable]
    return FailedPrecondition(message, remedy=" ".join(recovery_steps(snapshot, volume, others)))


def _check_driver(volume: ManagedVolume, feature: str) -> None:
    if volume.cluster is None:
        raise FailedPrecondition(
            f"volume {volume.name} has no {feature}, because its driver is `local`",
            remedy="Use `pyswarm volume backup` and `restore`, or convert it: change its driver to `cluster`.",
        )


def users_of_cluster_volume(snapshot: Snapshot, volume: ManagedVolume) -> list[Object]:
    """Return the services that mount the volume, then its tasks (unless its node is lost), then other dependents.

    Unlike `Dependents.of_volume`, this takes the services' slots and the volume's node into account.
    """
    names, node_id = [volume.name], volume.node_id
    tasks = () if is_lost(snapshot.node(node_id)) else tasks_using(snapshot, names, node_id)
    dependents = Dependents(snapshot).of_volume(VolumeUse(volume.name, "", read_only=False))
    others = (dep.holder for dep, _ in dependents if dep.need is Need.NOW and not isinstance(dep.holder, Service))
    return [*services_using(snapshot, names, node_id), *tasks, *others]
