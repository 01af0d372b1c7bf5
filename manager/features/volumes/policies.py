"""Give the volumes the backup policies that follow from the services that mount them (pure).

A policy that `volume update` has set comes first, then the labels, and then the default (default_backups.py). If the
labels of two services differ, the service whose name sorts first decides. The labels of a service's last working
version apply until its update has completed.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import chain
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.storage.mount_claims import slot_values
from pyswarm.common.specs.storage.backup_labels import backup_label_problems, labelled_mounts, policy_of
from pyswarm.common.specs.storage.cluster_volumes import has_backup_options
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.manager.core.isolation import Isolate
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import data_node, name_in_slot, templates_in_use
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.location_draft import existing_slots
from pyswarm.manager.core.volumes.locations import locations_of_service
from pyswarm.manager.core.volumes.records import create_or_update, find_record, record_for, with_current_node
from pyswarm.manager.features.volumes.default_backups import DefaultBackups
from pyswarm.manager.features.volumes.operations import operation_on
from pyswarm.manager.features.volumes.sets import nodes_with_volume
from pyswarm.manager.store.changes import Change, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import UseState
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.volumes import BackupPolicy, BackupStatus, ManagedVolume

LABEL_CHECK_SECONDS: Final = 60.0
"""Task updates do not wake the caller, so new volumes of global services and jobs are found by polling."""


class LabelledVolume(NamedTuple):
    """`node_ids` are the nodes on which a task of a service with the labels has run with the volume."""

    policy: BackupPolicy
    node_ids: set[str]


def labelled_volumes(snapshot: Snapshot) -> dict[str, LabelledVolume]:
    """Return the volumes that services label for backups, by name."""
    return _by_name(use for service in _labelling_services(snapshot) for use in _labelled_uses(snapshot, service))


def policy_changes(snapshot: Snapshot, *, now: float, isolate: Isolate) -> Plan:
    """Make the records follow the labels and the default.

    While a service's labels cannot be read, every stored policy stays, because it may be that service's.
    """
    services = _labelling_services(snapshot)
    uses_by_service = []
    for service in services:
        with isolate("service", service.id, step="backup labels"):
            uses_by_service.append(list(_labelled_uses(snapshot, service)))
    are_all_labels_read = len(uses_by_service) == len(services)
    labelled = _by_name(chain.from_iterable(uses_by_service))
    default = DefaultBackups(snapshot, isolate)

    changes: list[Change] = []
    for volume in snapshot.all(ManagedVolume):
        if are_all_labels_read or not volume.policy.target:
            with isolate("volume", volume.id, step="backup labels"):
                changes += _record_changes(snapshot, volume, labelled, default, now)
    changes += _new_records(snapshot, labelled, now)
    changes += _new_default_records(snapshot, labelled, default, now)
    return Plan(tuple(changes), now + LABEL_CHECK_SECONDS if labelled else None)


def _labelling_services(snapshot: Snapshot) -> list[Service]:
    """The first one's policy applies. A one-off job may have labels that were never deployed, or are out of date."""
    services = (service for service in snapshot.services() if _labelled_mounts_in_use(snapshot, service))
    return sorted(services, key=lambda service: (service.spec.task_template.one_off is not None, service.spec.name))


def _labelled_mounts_in_use(snapshot: Snapshot, service: Service) -> list[Mount]:
    """The current version's mounts come first, so that its policy applies."""
    if not service.fallback_version:
        return labelled_mounts(service.spec.task_template)
    newest_first = reversed(list(templates_in_use(snapshot, service)))
    return [mount for template in newest_first for mount in labelled_mounts(template)]


def _by_name(uses: Iterable[tuple[str, BackupPolicy, str]]) -> dict[str, LabelledVolume]:
    volumes: dict[str, LabelledVolume] = {}
    for name, policy, node_id in uses:
        volume = volumes.setdefault(name, LabelledVolume(policy, set()))
        if node_id:
            volume.node_ids.add(node_id)
    return volumes


def _labelled_uses(snapshot: Snapshot, service: Service) -> Iterator[tuple[str, BackupPolicy, str]]:
    """Yield a volume's name and policy, with the id of a node that has it, or "" if none has yet."""
    for mount in _labelled_mounts_in_use(snapshot, service):
        if any(backup_label_problems(mount)):
            continue  # an older version stored these labels without validation

        policy = policy_of(mount)
        yield expand_placeholders(mount.source, slot_values(service.spec.name)), policy, ""
        slots = existing_slots(snapshot, service.id)
        for slot in sorted(slot for slot in slots if isinstance(slot, int)):
            yield name_in_slot(mount.source, service.spec.name, slot), policy, ""
        for name, node_id in _used_volumes(snapshot, service, mount, slots):
            yield name, policy, node_id


def _used_volumes(
    snapshot: Snapshot, service: Service, mount: Mount, slots: Container[int | str]
) -> Iterator[tuple[str, str]]:
    """Yield the name of each volume that these slots have used for the mount, and its node if it has their data."""
    for location in locations_of_service(snapshot, service.spec.name):
        node = data_node(snapshot, location.node_id)
        for use in location.slots:
            # A global service's slots are its nodes.
            is_own = use.service_name == service.spec.name and (use.slot or location.node_id) in slots
            if not is_own or location.storage.name != name_in_slot(mount.source, use.service_name, use.slot):
                continue

            has_data = use.has_run and use.service_id == service.id and use.state is not UseState.LEFT
            node_id = node.id if node is not None and has_data else ""
            yield location.name_on_node, node_id


def _record_changes(
    snapshot: Snapshot,
    stored: ManagedVolume,
    labelled: Mapping[str, LabelledVolume],
    default: DefaultBackups,
    now: float,
) -> list[Change]:
    volume = with_current_node(snapshot, stored)
    volume = with_policy(volume, _policy_for(volume, labelled, default), now=now)

    had_policy = stored.policy.target or stored.policy.is_default
    has_lost_policy = had_policy and not volume.policy.target and volume.cluster is None
    if has_lost_policy and _has_no_history(volume) and operation_on(snapshot, volume.name, volume.node_id) is None:
        return [Delete("volume", volume.id, volume.version)]
    return [] if volume == stored else [Update(volume)]


def _policy_for(volume: ManagedVolume, labelled: Mapping[str, LabelledVolume], default: DefaultBackups) -> BackupPolicy:
    policy = volume.policy
    if volume.cluster is not None:
        # A volume that is being converted still has its labels' policy, until provisioning.py derives the new one.
        if has_backup_options(volume.cluster.options) or policy.is_from_labels:
            return policy
    elif policy.target and not (policy.is_from_labels or policy.is_default):
        return policy
    elif volume.name in labelled:
        return labelled[volume.name].policy

    if policy.is_off or (policy.is_default and not default.is_complete):
        return policy
    if default.covers(volume):
        return default.policy
    return BackupPolicy(is_default=policy.is_default)


def _new_records(snapshot: Snapshot, labelled: Mapping[str, LabelledVolume], now: float) -> Iterator[Change]:
    for name, (policy, node_ids) in labelled.items():
        unrecorded = {id for id in node_ids if find_record(snapshot, name, id) is None}
        # A job or a reader may have used a copy that is not the volume's latest.
        for node_id in sorted(unrecorded and unrecorded.intersection(nodes_with_volume(snapshot, name))):
            if operation_on(snapshot, name, node_id) is None:
                yield create_or_update(snapshot, with_policy(record_for(snapshot, name, node_id), policy, now=now))


def _new_default_records(
    snapshot: Snapshot, labelled: Container[str], default: DefaultBackups, now: float
) -> Iterator[Change]:
    for name, node_id in sorted(default.local_volumes):
        record = find_record(snapshot, name, node_id) or find_cluster_volume(snapshot, name)
        if name in labelled or record is not None or is_lost(snapshot.node(node_id)):
            continue
        if operation_on(snapshot, name, node_id) is None:
            yield create_or_update(snapshot, with_policy(record_for(snapshot, name, node_id), default.policy, now=now))


def with_policy(volume: ManagedVolume, policy: BackupPolicy, *, now: float) -> ManagedVolume:
    """Return the record with a new policy. A newly chosen target gets a backup soon, and old errors are cleared."""
    if (policy.target, policy.is_default) == (volume.policy.target, volume.policy.is_default):
        return replace(volume, policy=policy)
    status = BackupStatus(volume.status.attempted_at, volume.status.succeeded_at)
    return replace(volume, policy=policy, policy_since=now, status=status, verify_error="")


def _has_no_history(volume: ManagedVolume) -> bool:
    return not (volume.backups or volume.copies or volume.relocated_at or volume.sealed_by)
