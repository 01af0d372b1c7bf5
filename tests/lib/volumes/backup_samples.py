"""Made-up volumes and backup targets in every state, for the views that show them."""

from typing import Any

from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.proto.model.volumes import (
    Backup,
    BackupPolicy,
    BackupStatus,
    BackupTarget,
    ClusterVolume,
    CopyState,
    ManagedVolume,
    VolumeCopy,
    VolumeSnapshot,
)
from pyswarm.proto.v1.volumes_pb2 import ClusterVolumeStatus, VolumeProblem

NOW = 1_800_000_000.0

SHOP_DATA = ManagedVolume(
    "v1",
    name="shop_data",
    node_id="id-w1",
    node_name="w1",
    policy=BackupPolicy("offsite"),
    backups=(Backup("4f1c" * 16, "offsite", NOW - 9 * 3600, size_bytes=3_000_000, pause_seconds=0.25),),
    copies=(VolumeCopy("7c1e" * 6, "id-w2", "w2", CopyState.RETAINED, NOW - 86_400, "moved to w1", 2_000_000),),
)


def _volume(name: str, node: str, target: str) -> ManagedVolume:
    return ManagedVolume(name, name=name, node_id=f"id-{node}", node_name=node, policy=BackupPolicy(target))


TROUBLED_BACKUPS = BackupOverview(
    volumes=(
        VolumeReport(SHOP_DATA, "ok"),
        VolumeReport(_volume("wiki_files", "w1", "offsite"), "failed", "the target is full. Free space there."),
        VolumeReport(_volume("wiki_db", "w1", "offsite"), "overdue", "its backup has been due for 3 h."),
        VolumeReport(_volume("logs", "w1", "nas"), "paused", "backup target nas is paused."),
        VolumeReport(_volume("scratch", "w3", ""), is_node_lost=True),
    ),
    targets=(
        BackupTarget("offsite", cluster_backup=BackupStatus(NOW, NOW - 3 * 86_400, "access denied")),
        BackupTarget("nas", is_paused=True),
    ),
)


def cluster_report(name: str, state: str, *problems: str, **status: Any) -> VolumeReport:
    """A cluster volume on w1 with a limit of 50G, a standby interval, a snapshot, and problems of these kinds."""
    snapshots = (VolumeSnapshot("5a9b" * 6, "monday", NOW - 3600),)
    cluster = ClusterVolume({"standby": "1m", "limit-bytes": "50G"}, {"team": "shop"}, "c0de" * 6, 1, snapshots)
    messages = [VolumeProblem(kind=kind, message=f"{kind} problem", remedy="Fix it.") for kind in problems]
    return VolumeReport(
        ManagedVolume(f"id{name}", 7, name=name, node_id="id-w1", node_name="w1", cluster=cluster),
        is_node_lost=state == "unavailable",
        cluster_status=ClusterVolumeStatus(state=state, problems=messages, **status),
    )


CLUSTER_VOLUMES = (
    cluster_report(
        "orders",
        "in use",
        used_bytes=12 << 30,
        standby_node_name="w2",
        standby_age_seconds=40.2,
        pool={"capacity_bytes": 200 << 30, "used_bytes": 60 << 30},
        next_snapshot_at=NOW + 60,
    ),
    cluster_report(
        "mail",
        "unavailable",
        "standby",
        "unavailable",
        standby_node_name="w2",
        standby_age_seconds=720,
        standby_loss_seconds=8.1,
        set=["mail", "spool"],
    ),
    cluster_report("photos", "in use", "standby", "limit", used_bytes=45 << 30, services=["gallery"]),
)
ALL_VOLUMES = BackupOverview(TROUBLED_BACKUPS.volumes + CLUSTER_VOLUMES, TROUBLED_BACKUPS.targets)
