"""Plan the writes of backup targets, and decide when the cluster's state is backed up to them (pure)."""

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.restic.failures import OFFICIAL_RESTIC_REMEDY
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import NO_AZURE_BACKUPS
from pyswarm.common.specs.storage.backup_labels import OFF, labelled_mounts, policy_of
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX, NAME_REMEDY, is_object_name
from pyswarm.manager.core.operations.network_removal import describe_names
from pyswarm.manager.core.operations.secret_rotation import base_name
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.store.changes import Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, Problem
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.notifications import Destination
from pyswarm.proto.model.objects import Cluster, Node, Secret, Service
from pyswarm.proto.model.volumes import BackupStatus, BackupTarget, ManagedVolume, VolumeOperation

INTERVAL_SECONDS: Final = 24 * 3600.0
RETRY_SECONDS: Final = 300.0
VOLUME_DELAY_SECONDS: Final = 5.0
"""The delay from a volume record's change to the backup. A restored cluster finds only recorded volumes."""
CHANGE_DELAY_SECONDS: Final = 300.0
"""The delay from any other material change to the backup, which then includes all changes made meanwhile."""


def new_target(snapshot: Snapshot, *, name: str, url: str, credentials_secret: str, key: str) -> BackupTarget:
    """Return the target's record. It names the secret without a version, so that it follows rotations."""
    if len(name) > NAME_CHARACTERS_MAX or not is_object_name(name):
        raise InvalidArgument(f"invalid backup target name {name[:NAME_CHARACTERS_MAX]!r}", remedy=NAME_REMEDY)
    if name.lower() == OFF:
        raise InvalidArgument(
            f"a backup target cannot be named {name}: `--backup off` turns backups off", remedy="Choose another name."
        )
    url = url.rstrip("/") or url
    for other in snapshot.all(BackupTarget):
        if other.id == name:
            raise AlreadyExists(f"backup target {name} already exists", remedy="Choose another name.")
        if other.url == url:
            raise AlreadyExists(f"backup target {other.id} has the same URL", remedy="Use it, or give another URL.")
    if url.startswith("azure:"):
        _check_nodes_support_azure(snapshot)
    secret = base_name(credentials_of(snapshot, credentials_secret)) if credentials_secret else ""
    return BackupTarget(id=name, url=url, credentials_secret=secret, key=key.strip())


def _check_nodes_support_azure(snapshot: Snapshot) -> None:
    """Any manager may have to back up the cluster, and each node backs up its own volumes."""
    nodes = [node for node in snapshot.all(Node) if not node.status.has_left]
    if names := sorted(node_name(node) for node in nodes if NO_AZURE_BACKUPS in node.description.features):
        raise FailedPrecondition(
            f"restic on {describe_names('node', names)} was built without Azure Blob Storage support, like Debian's, "
            "which the arm64 package may contain",
            remedy=f"{OFFICIAL_RESTIC_REMEDY} Then run `systemctl restart pyswarmd` there; containers keep running. "
            "If a node is gone for good, remove it with `pyswarm node rm`.",
        )


def create_target(snapshot: Snapshot, target: BackupTarget) -> Plan:
    """Check the target again: the store may have changed while its location was tested."""
    checked = new_target(
        snapshot, name=target.id, url=target.url, credentials_secret=target.credentials_secret, key=target.key
    )
    return Plan((Create(checked),), why=f"backup target {target.id} was created")


def remove_target(snapshot: Snapshot, name: str) -> Plan:
    """Raises NotFound, and FailedPrecondition while a chosen policy or an unfinished operation uses the target.

    Default policies pass to the next target, if there is one.
    """
    target = target_named(snapshot, name)
    chosen = (volume for volume in snapshot.all(ManagedVolume) if not volume.policy.is_default)
    if volumes := sorted({volume.name for volume in chosen if volume.policy.target == name}):
        raise FailedPrecondition(
            f"backup target {name} is in use by the backup policy of {describe_names('volume', volumes)}",
            remedy=f"Turn those backups off first: `pyswarm volume update --backup off {volumes[0]}`, or remove the "
            "label pyswarm.backup from the stack file.",
        )
    for service in snapshot.services():  # a volume gets its record only once a task has run
        if any(policy_of(mount).target == name for mount in labelled_mounts(service.spec.task_template)):
            raise FailedPrecondition(
                f"backup target {name} is in use by a volume of service {service.spec.name}",
                remedy="Remove the label pyswarm.backup from the stack file, and deploy it first.",
            )
    operations = [op for op in snapshot.all(VolumeOperation) if op.target == name and not op.is_finished]
    if volumes := sorted({volume.name for op in operations for volume in op.volumes}):
        raise FailedPrecondition(
            f"backup target {name} is in use by an operation on {describe_names('volume', volumes)}",
            remedy=f"Wait for it to end, or cancel it: `pyswarm volume cancel {volumes[0]}`.",
        )
    return Plan((Delete("target", name, target.version),), why=f"backup target {name} was removed")


def resume_target(snapshot: Snapshot, name: str) -> Plan:
    target = target_named(snapshot, name)
    changes = (Update(replace(target, is_paused=False)),) if target.is_paused else ()
    return Plan(changes, why=f"backup target {name} was resumed")


def pause_targets(snapshot: Snapshot, *, source_name: str = "", source_url: str = "") -> Plan:
    """Pause a restored cluster's targets, and set the URL of the restore's source target to `source_url`."""
    changes = []
    for target in snapshot.all(BackupTarget):
        url = source_url.rstrip("/") if target.id == source_name else target.url
        changes.append(Update(replace(target, is_paused=True, url=url)))
    return Plan(tuple(changes), why="the cluster was restored")


def record_cluster_backup(snapshot: Snapshot, attempted: BackupTarget, *, started_at: float, error: str) -> Plan:
    """Store the outcome of a backup, unless its target was removed or replaced meanwhile."""
    if not is_current_target(snapshot, attempted):
        return Plan()
    target = target_named(snapshot, attempted.id)
    status = BackupStatus(started_at, target.cluster_backup.succeeded_at if error else started_at, error)
    return Plan((Update(replace(target, cluster_backup=status)),), why=f"cluster backup to target {target.id} ended")


def is_current_target(snapshot: Snapshot, target: BackupTarget) -> bool:
    """Whether the target has been neither removed, nor replaced by another of its name."""
    current = snapshot.find(BackupTarget, target.id)
    return current is not None and current.created_at == target.created_at


def describe_missing_images(causes: Mapping[str, str]) -> Problem | None:
    """Return the problem of a backup that lacks the images with these ids, if there are any."""
    if not causes:
        return None
    image, cause = next(iter(causes.items()))
    others = f" and {len(causes) - 1} more" if len(causes) > 1 else ""
    return Problem(
        f"the backup is incomplete: it has the cluster's state, but lacks the image {image}{others}: {cause}",
        "The leader tries again within 5 minutes. `pyswarm image ls --cluster` shows which nodes hold each image. "
        "Build or push a lost one again.",
    )


def cluster_backup_due_at(target: BackupTarget, *, requested_at: float, now: float) -> float:
    """Return when the next backup is due. `requested_at` is when recent changes need one; infinite if none do."""
    status = target.cluster_backup
    if status.attempted_at > now:
        return now  # the clock was set back
    if not status.attempted_at:
        # The request that creates a target makes its first backup.
        return min(target.created_at, now) + RETRY_SECONDS
    return min(requested_at, status.attempted_at + (RETRY_SECONDS if status.error else INTERVAL_SECONDS))


def backup_delay_seconds(events: Iterable[Event]) -> float:
    """Return how soon these changes should be in a backup; infinite if a restored cluster would not miss them."""
    return min(map(_delay_seconds, events), default=float("inf"))


def _delay_seconds(event: Event) -> float:
    new, old = event.object, event.old
    is_update = event.action == "update"
    if isinstance(new, ManagedVolume):
        is_same = is_update and isinstance(old, ManagedVolume) and _fields_for_restore(old) == _fields_for_restore(new)
        return float("inf") if is_same else VOLUME_DELAY_SECONDS
    if is_update and isinstance(new, DataLocation) and isinstance(old, DataLocation) and _is_same_copy(old, new):
        return float("inf")
    if event.kind == "location":
        return VOLUME_DELAY_SECONDS  # without it, a restored service could start with an empty volume
    if is_update and isinstance(new, Service) and isinstance(old, Service) and new.spec == old.spec:
        return float("inf")
    if is_update and isinstance(new, BackupTarget | Destination):
        return float("inf")
    if is_update and isinstance(new, Cluster) and isinstance(old, Cluster):
        is_same = (new.spec, new.root_ca, new.unlock_key) == (old.spec, old.root_ca, old.unlock_key)
        return float("inf") if is_same and new.floating_address == old.floating_address else CHANGE_DELAY_SECONDS
    return CHANGE_DELAY_SECONDS


def _fields_for_restore(volume: ManagedVolume) -> object:
    targets = {backup.target for backup in volume.backups}
    cluster = volume.cluster and (volume.cluster.epoch, volume.cluster.options)
    return volume.name, volume.node_id, volume.policy, targets, volume.copies, cluster


def target_named(snapshot: Snapshot, name: str) -> BackupTarget:
    target = snapshot.find(BackupTarget, name)
    if target is None:
        raise NotFound(f"no such backup target: {name}", remedy="`pyswarm volume target ls` lists them.")
    return target


def credentials_of(snapshot: Snapshot, secret_name: str) -> Secret:
    secret = newest_secret(snapshot, secret_name)
    if secret is None:
        raise NotFound(
            f"no such secret: {secret_name}",
            remedy=f"Create it from a file of NAME=VALUE lines: `pyswarm secret create {secret_name} FILE`.",
        )
    return secret


def _is_same_copy(old: DataLocation, new: DataLocation) -> bool:
    return (old.slots, old.folder_state) == (new.slots, new.folder_state)
