"""Backups, moves and cluster volumes: targets, the managers' record of a volume, and operations on volumes.

Times are seconds since the epoch. docs/reference/volumes.md describes the phases of an operation.
"""

from collections.abc import Mapping
from enum import IntEnum, StrEnum

from pyswarm.proto.model.reasons import StateReason
from pyswarm.proto.model.strict import Struct


class BackupStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """`error` is that of the last attempt, with its remedy; it is empty after a success."""

    attempted_at: float = 0.0
    succeeded_at: float = 0.0
    error: str = ""


class BackupTarget(Struct, frozen=True, omit_defaults=True, gc=False, tag="target"):
    """A location of restic repositories: `cluster`, and `volumes/NAME-ID` for each volume. Its id is its name.

    `credentials_secret` names the secret with the store's environment variables. The repositories' passwords are
    derived from `key`, which never crosses the API. Nothing is written to a paused target.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    url: str = ""
    credentials_secret: str = ""
    key: str = ""
    is_paused: bool = False
    cluster_backup: BackupStatus = BackupStatus()


class BackupPolicy(Struct, frozen=True, omit_defaults=True, gc=False):
    """Scheduled backups; there are none without a `target`. An empty `schedule` or `keep` means the default.

    It comes from `volume update`, or with `is_from_labels` from the volume's labels in a service. With `is_default`,
    it is that of the cluster's first target, or was until no service needed it. `is_off` keeps that default away.
    """

    target: str = ""
    schedule: str = ""
    keep: str = ""
    is_live: bool = False
    is_from_labels: bool = False
    is_default: bool = False
    is_off: bool = False


class Backup(Struct, frozen=True, omit_defaults=True, gc=False):
    """A restic snapshot. `is_live` means that it was taken without pausing the tasks that write the volume."""

    id: str = ""
    target: str = ""
    created_at: float = 0.0
    size_bytes: int = 0
    pause_seconds: float = 0.0
    is_live: bool = False
    operation_id: str = ""
    """Equal for the backups of a set that were made together. Empty if it is not known."""
    is_protected: bool = False
    """Protected from expiry. Only for display: the marker in the repository is authoritative."""


class JobRetry(Struct, frozen=True, omit_defaults=True, gc=False):
    """The failures of a job that must eventually succeed. It is not assigned while `not_before` is set."""

    attempt: int = 0
    not_before: float = 0.0
    error: str = ""


class PointPurpose(StrEnum):
    RELEASE = ""
    """A stack's data before a release, for `stack rollback --with-data`."""
    CONVERSION = "conversion"
    """A service's data between its old and its new version, until the new one has served."""
    CONVERTED = "converted"
    """What a failed conversion had made of the data."""
    NEW_VOLUME = "new volume"
    """The first data of volumes with other names."""


class PointMark(Struct, frozen=True, omit_defaults=True, gc=False):
    """Marks a copy, a snapshot or an operation as part of a restore point. All parts of one point have its `id`."""

    id: str = ""
    stack: str = ""
    release: int = 0
    purpose: str = PointPurpose.RELEASE.value
    expires_at: float = 0.0


class CopyState(IntEnum):
    UNSET = 0
    RETIRING = 1
    """The copy still has the volume's name on its node, which has not taken it out of use yet."""
    RETAINED = 2
    DISCARDING = 3
    """Its node has yet to delete it."""


class VolumeCopy(Struct, frozen=True, omit_defaults=True, gc=False):
    """Data that a move, a restore or `down` has taken out of use. It stays on its node until the user discards it.

    `expires_at` is set only for a cluster volume's copy that has no writes of its own, and for a project's folder that
    `down` has removed; `used_seconds` is how long that was in use, or 0 if unknown. `is_diverged` means that the
    copy may contain writes that the current volume lacks. With a `device_id`, it changes nodes with that device.
    """

    id: str = ""
    node_id: str = ""
    node_name: str = ""
    state: CopyState = CopyState.UNSET
    created_at: float = 0.0
    reason: str = ""
    size_bytes: int = 0
    retry: JobRetry = JobRetry()
    expires_at: float = 0.0
    is_diverged: bool = False
    origin: StateReason | None = None
    device_id: str = ""
    used_seconds: float = 0.0
    point: PointMark | None = None
    """Only a copy outside a pool has one. It then expires with its restore point."""


class PoolAction(IntEnum):
    UNSET = 0
    CONFIGURE = 1
    DISCARD = 2
    DROP_REPLICA = 3
    DESTROY = 4


class PendingJob(Struct, frozen=True, omit_defaults=True, gc=False):
    """A job on a cluster volume that is retried until it succeeds. Without a `node_id` it is for the primary."""

    id: str = ""
    action: PoolAction = PoolAction.UNSET
    node_id: str = ""
    snapshot_id: str = ""
    retry: JobRetry = JobRetry()


class VolumeSnapshot(Struct, frozen=True, omit_defaults=True, gc=False):
    """A snapshot of a cluster volume. It follows the volume to other nodes. One that a user took never expires."""

    id: str = ""
    label: str = ""
    created_at: float = 0.0
    is_scheduled: bool = False
    point: PointMark | None = None


class SyncDevice(Struct, frozen=True, omit_defaults=True, gc=False):
    """The DRBD device that holds a volume with `standby: sync` (docs/reference/volume-replication.md).

    `number` is unique among the devices in use, and gives the minor number and the port. While `is_in_sync`, the
    primary has no permission to write without the standby. `counter` rises whenever it gets that permission.
    """

    id: str = ""
    number: int = 0
    size_bytes: int = 0
    is_in_sync: bool = False
    counter: int = 0
    standby_node_id: str = ""
    """That of the volume, kept here so that a reverted operation can restore it."""
    paired_at: float = 0.0
    """When these two nodes became a pair. It stays when they swap roles."""
    is_unconfirmed: bool = False
    """The managers were restored from a backup, and the nodes have yet to report their epochs."""


class ClusterVolume(Struct, frozen=True, omit_defaults=True, gc=False):
    """The state specific to the driver `cluster`. `common/specs/storage/cluster_volumes.py` interprets `options`.

    `copy_id` is the one copy that tasks may write to. Each activation of a copy raises `epoch`; at 0 the volume is new
    and has no data. `conflict` is set when a node reports an epoch that this store never granted.
    """

    options: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    copy_id: str = ""
    epoch: int = 0
    snapshots: tuple[VolumeSnapshot, ...] = ()
    standby_node_id: str = ""
    conflict: str = ""
    is_removing: bool = False
    highest_epoch: int = 0
    """The highest epoch that was granted or reported. The next activation exceeds it."""
    is_missing: bool = False
    """The primary's pool lacks `copy_id`."""
    pool_error: str = ""
    standby_group: str = ""
    """Equal for the volumes of a set, which are snapshotted at the same moment for replication."""
    standby_since: float = 0.0
    replica_node_ids: tuple[str, ...] = ()
    """Nodes other than the primary and the standby that may still have snapshots."""
    pending_jobs: tuple[PendingJob, ...] = ()
    ordered_limit_bytes: int = 0
    ordered_required_bytes: int = 0
    """The sizes last sent to the primary node. They are compared with `options` to detect a change."""
    alerts: tuple[str, ...] = ()
    """The kinds of its problems. They are stored so that each change is an event."""
    awaited_node_id: str = ""
    """A node that may have an earlier volume of this name. A new volume is not created until that is ruled out."""
    awaits_reports: bool = False
    """The creation waits for the nodes' first pool reports after a restore of the managers."""
    set_id: str = ""
    """Equal for volumes that were last mounted together. They remain a set while no service mounts them."""
    snapshot_attempted_at: float = 0.0
    """When the last scheduled snapshot was started, or else when the schedule was set. 0 without a schedule."""
    snapshot_error: str = ""
    """Why the last scheduled snapshot failed."""
    replicated_at: float = 0.0
    """A standby has all writes up to this time. Updated only when it becomes newer than a backup or retained copy."""
    device: SyncDevice | None = None
    """Where `copy_id` is, unless it is in the node's pool. It follows the option `standby` after a conversion."""
    conversion_error: str = ""


class ManagedVolume(Struct, frozen=True, omit_defaults=True, gc=False, tag="volume"):
    """A cluster volume, or one node's `local` volume that has a backup policy, or was backed up, moved or restored.

    A cluster volume's name is unique, and until it is created `node_id` is empty, or has the `local` data to convert.

    Local volumes of one name on different nodes are different records. What tasks wrote under this name on
    `former_node_ids` before `relocated_at` is now on `node_id`. `backups` lists the repository as the last backup or
    restore found it, oldest first. `verified_at` is when the last check of the repository ended, and `verify_error`
    is why it failed. `sealed_by` is the id of a failed move that sealed the volume against writes, until its node
    has unsealed it.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    node_id: str = ""
    node_name: str = ""
    former_node_ids: tuple[str, ...] = ()
    relocated_at: float = 0.0
    policy: BackupPolicy = BackupPolicy()
    policy_since: float = 0.0
    status: BackupStatus = BackupStatus()
    verified_at: float = 0.0
    verify_error: str = ""
    backups: tuple[Backup, ...] = ()
    copies: tuple[VolumeCopy, ...] = ()
    sealed_by: str = ""
    unseal_retry: JobRetry = JobRetry()
    cluster: ClusterVolume | None = None


class OperationKind(IntEnum):
    UNSET = 0
    BACKUP = 1
    VERIFY = 2
    RESTORE = 3
    MOVE = 4
    CREATE = 5
    SNAPSHOT = 6
    FAILOVER = 7


class OperationPhase(IntEnum):
    """The phase of a volume operation. Each kind of operation goes through these phases:

    - backup, snapshot: RUNNING
    - verify: RUNNING, preceded by FETCHING if there is a standby to compare
    - restore, failover: FETCHING, STOPPING, ACTIVATING
    - move: FETCHING (the images, and a cluster volume's data) while its tasks run, STOPPING, SEALING, COPYING,
      ACTIVATING
    - create: STOPPING, COPYING, ACTIVATING

    A volume that stays in its `SyncDevice` moves without COPYING. A device fails over without FETCHING.

    The write that enters ACTIVATING is the commit: it relocates the volumes. Before it, a failure or a cancellation
    leads through REVERTING to FAILED, with the data where it was.
    """

    UNSET = 0
    RUNNING = 1
    FETCHING = 2
    STOPPING = 3
    SEALING = 4
    COPYING = 5
    ACTIVATING = 6
    REVERTING = 7
    SUCCEEDED = 8
    FAILED = 9


class OperationVolume(Struct, frozen=True, omit_defaults=True, gc=False):
    """One volume of an operation. `name` is the name that it has afterwards.

    `new_copy_id` names the copy that is built, and `old_copy_id` the one that the previous data becomes.
    `displaced_copy_id` is for unrelated data that the destination has under the same name. `backup_id` is the snapshot
    that was made, or the one to restore; a restore without one takes the latest, from `repository`. For a restore
    point, it is the earlier copy with which the new one shares files.
    """

    volume_id: str = ""
    name: str = ""
    repository: str = ""
    backup_id: str = ""
    new_copy_id: str = ""
    old_copy_id: str = ""
    displaced_copy_id: str = ""
    size_bytes: int = 0
    source_volume_id: str = ""
    """For `restore --as` of a cluster volume: the original. `volume_id` is the new volume."""
    is_conversion: bool = False
    old_device: SyncDevice | None = None
    new_device: SyncDevice | None = None
    """The devices of the two copies, as they were when the operation was committed or, until then, started."""
    source_device_id: str = ""
    """For a failover that may lose writes: the device on the destination that becomes the new one."""
    limit_bytes: int = 0
    """A restore point leaves out a `local` volume that is larger, unless this is 0."""
    omission: str = ""
    """Why the node has left the volume out of the restore point."""
    new_name: str = ""
    """The `local` volume that the restore point's copy becomes."""

    @property
    def is_switchover(self) -> bool:
        """Whether the nodes of a `SyncDevice` only swap roles, so that no copy is built."""
        return self.new_device is not None and self.new_copy_id == self.old_copy_id


class VolumeOperation(Struct, frozen=True, omit_defaults=True, gc=False, tag="operation"):
    """Work on volumes that belong together, such as a database's data and log. A volume has one at a time.

    The source node has the data in use. The destination gets the new copy; a backup has none.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    kind: OperationKind = OperationKind.UNSET
    phase: OperationPhase = OperationPhase.UNSET
    phase_since: float = 0.0
    volumes: tuple[OperationVolume, ...] = ()
    source_node_id: str = ""
    destination_node_id: str = ""
    target: str = ""
    is_live: bool = False
    pause_seconds: float = 0.0
    error: str = ""
    remedy: str = ""
    retry: JobRetry = JobRetry()
    """The failed attempts of the job ACTIVATE."""
    reason: str = ""
    """For an automatic move: "drain", "rebalance" or "placement". For a snapshot: "schedule".
    For the failover of a synchronous standby that the leader has started: "automatic".
    For a backup that a user requested, which expires no others: "manual".
    """
    label: str = ""
    """The label of the snapshot to take. For a conversion: the name of the service."""
    images: tuple[str, ...] = ()
    """The images that the destination of a move pulls before the tasks stop."""
    copy_node_id: str = ""
    """The node that sends the retained copy to restore, if the destination does not have it."""
    point: PointMark | None = None
    """The restore point that a snapshot takes, or a restore returns to. Such a snapshot may have both drivers."""
    is_ready: bool = False
    """With a `point`: the copies are complete, and manager/features/restore_points decides what follows."""
    former_images: tuple[str, ...] = ()
    """For a conversion: once the operation is ready, no task with these images starts on the volumes."""
    former_task_ids: tuple[str, ...] = ()
    """For a conversion: the tasks of the old version, its last one first."""
    labels: Mapping[str, str] = {}
    """Those of the volumes that a restore point creates."""

    @property
    def node_ids(self) -> frozenset[str]:
        return frozenset(filter(None, (self.source_node_id, self.destination_node_id, self.copy_node_id)))

    @property
    def is_finished(self) -> bool:
        return self.phase >= OperationPhase.SUCCEEDED

    @property
    def is_switchover(self) -> bool:
        return any(volume.is_switchover for volume in self.volumes)

    @property
    def awaits_standby(self) -> bool:
        """Whether it is a move of devices whose destination has yet to become their standby, and to catch up."""
        return self.is_switchover and self.phase is OperationPhase.FETCHING

    @property
    def is_conversion(self) -> bool:
        """Whether it copies existing cluster volumes between the pool and devices."""
        return self.kind is OperationKind.CREATE and any(volume.old_copy_id for volume in self.volumes)

    @property
    def takes_point(self) -> bool:
        return self.point is not None and self.kind is OperationKind.SNAPSHOT

    @property
    def guards_conversion(self) -> bool:
        """Whether it keeps, or brings back, the data that a service's new version may convert."""
        return self.point is not None and self.point.purpose == PointPurpose.CONVERSION

    @property
    def holds_tasks(self) -> bool:
        """Whether tasks that mount the volumes must be stopped, and no new ones may start."""
        if self.phase is OperationPhase.FETCHING:
            return self.guards_conversion
        if self.phase is OperationPhase.REVERTING:
            return self.kind is OperationKind.MOVE
        return OperationPhase.STOPPING <= self.phase <= OperationPhase.ACTIVATING


class VolumeOwner(Struct, frozen=True, omit_defaults=True, gc=False, tag="owner"):
    """The stack that owns a volume, of any driver and on all nodes. `stack` is empty for a service outside any stack.

    Its id is the volume's name, with the placeholders that differ between tasks. `service_id` is a service of that
    stack that mounts the volume for writing, while there is one. `guests` are the names of services of other stacks
    that have mounted the volume while the owner did. `last_images` is a digest of the images that could write it when
    the stack was last removed.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    stack: str = ""
    service_id: str = ""
    guests: tuple[str, ...] = ()
    last_images: str = ""
