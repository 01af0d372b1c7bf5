"""Store format versions: what all managers can read during a rolling upgrade (pure).

All managers apply the same entries, so no entry may contain anything that one of them does not know. A release that
stores something new increments FORMAT and lists its additions in SINCE. Those cannot be written while a manager of the
previous release remains. After the last one is upgraded, the leader raises `Cluster.format` (manager/migrations), and
an older manager stops at that entry instead of continuing with incomplete state.

A new field keeps its default where it is unused, and that default is zero, empty or None. No field that a released
version has stored is ever removed, because old journals and backups must still be decoded.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from pyswarm.manager.store.changes import Change, Delete, Expect
from pyswarm.manager.store.kinds import KINDS, KINDS_BY_NAME
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.fields import name_finder
from pyswarm.proto.model.spec import spec_fields

FORMAT: Final = 8
"""The format that this version reads and writes."""

PREVIOUS_FORMAT: Final = 7
"""The format of the previous release, whose managers may share a cluster with this version's."""

SINCE: Final[Mapping[str, int]] = {
    **{kind.record.__name__: kind.since for kind in KINDS if kind.since > PREVIOUS_FORMAT},
    **{name: field.since for name, field in spec_fields().items() if field.since > PREVIOUS_FORMAT},
    "BackupPolicy.is_default": 8,
    "BackupPolicy.is_off": 8,
    "Cluster.takes_inventories": 8,
    "DataLocation.presence": 8,
    "Delete.at": 8,
    "Node.inventory": 8,
    "Service.deferred_defaults": 8,
    "Service.keeps": 8,
    "EarlierAttempts.fallback_files_task_id": 8,
    "EarlierAttempts.has_served": 8,
    "TaskStatus.has_served": 8,
    "TaskStatus.was_started": 8,
    "TaskStatus.was_unreached": 8,
    "Task.files_fate": 8,
    "Task.sets_files_aside": 8,
    "DataUse.awaits_deploy": 8,
    "DataUse.replica_volume": 8,
    "Task.keeps_volumes": 8,
    "JobStatus.is_restored": 8,
    "Service.has_previous_ended": 8,
    "Service.renewed_version": 8,
    "Service.restore_error": 8,
    "Service.found_folders": 8,
    "HostFolder.disk_id": 8,
    "DataLocation.disk_id": 8,
    "TaskStatus.named_volumes": 8,
    "Cluster.is_data_path_plain": 8,
    "Cluster.key_generation": 8,
    "Cluster.plain_until": 8,
    "DataPath.can_encrypt": 8,
    "DataPath.next_key": 8,
    "DataPath.rotated_key": 8,
    "NetworkTrouble.keeps_path_plain": 8,
    "VolumeCopy.point": 8,
    "VolumeSnapshot.point": 8,
    "VolumeOwner.last_images": 8,
    "VolumeOperation.point": 8,
    "VolumeOperation.is_ready": 8,
    "VolumeOperation.former_images": 8,
    "VolumeOperation.former_task_ids": 8,
    "VolumeOperation.labels": 8,
    "OperationVolume.limit_bytes": 8,
    "OperationVolume.omission": 8,
    "OperationVolume.new_name": 8,
    "Service.hand_changes": 8,
    "Cluster.lost_logs": 8,
    "Node.has_handed_over_logs": 8,
    "User.access_since": 8,
    "Stack.baseline": 8,
    "Stack.current": 8,
    "Stack.history": 8,
    "Stack.lock": 8,
    "Stack.maintenance": 8,
    "Stack.rollout": 8,
    "Stack.submitted_version": 8,
    "Stack.waiting": 8,
}
"""What the previous format lacks: kinds of object (kinds.py), changes, fields ("TaskSpec.gpus") and enum values
("Role.WITNESS"). The fields of a service's spec declare their format in proto/model.
"""

_DESCRIPTIONS: Final[Mapping[str, str]] = {
    "Cluster.is_data_path_plain": "--data-path-encryption",
    "Cluster.key_generation": "--rotate-data-path-keys",
    "Stack.lock": "locking a stack",
    "Stack.maintenance": "a maintenance page",
    "TaskSpec.restarts": "restarting a service, unlike `service update --force`,",
}
"""User-facing descriptions of the names in SINCE that no more specific check rejects first."""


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
        raise ManagerTooOld(
            "this manager's version is too old for the cluster's state: "
            f"the managers store format {snapshot.cluster.format}, and this one reads {max_format}"
        )


def can_store(snapshot: Snapshot, name: str) -> bool:
    """Return whether all managers can read the field or kind that `SINCE` lists under this name."""
    return snapshot.cluster is None or snapshot.cluster.format >= SINCE[name]


def has_older_managers(snapshot: Snapshot) -> bool:
    return snapshot.cluster is not None and snapshot.cluster.format < FORMAT


def check_writable(changes: Iterable[Change], snapshot: Snapshot) -> None:
    """Raise NotUpgradedYet when `changes` hold something that not all managers can read."""
    if not has_older_managers(snapshot):
        return
    new_names = frozenset(SINCE)
    for change in changes:
        if isinstance(change, (Delete, Expect)):  # they hold no record, only the name of its kind
            used: Iterable[str] = new_names & {KINDS_BY_NAME[change.kind].record.__name__}
        else:
            used = name_finder(type(change), new_names)(change)
        for name in used:
            raise NotUpgradedYet(f"{_DESCRIPTIONS.get(name, name)} is not available until all managers are upgraded")
