"""The confirmation notice that `volume rm` prints for a cluster volume (pure)."""

from pyswarm.common.docker_api.cluster_volume_json import ClusterVolumeInfo
from pyswarm.common.values.human import ago, size


def removal_notice(info: ClusterVolumeInfo, *, now: float) -> str:
    """Return "" if nothing would be lost, or if the managers will refuse because a service uses the volume."""
    volume, cluster = info.volume, info.volume.cluster
    # A volume that awaits its conversion has no data in a pool yet.
    if cluster is None or cluster.is_removing or info.status.services or not (cluster.epoch or volume.copies):
        return ""
    amount = f" ({size(info.status.used_bytes)})" if info.status.used_bytes else ""
    extras = {"standby": cluster.standby_node_id, "snapshots": cluster.snapshots, "retained copies": volume.copies}
    parts = ", ".join([f"data{amount}", *(name for name, present in extras.items() if present)])
    notice = f"removing cluster volume {volume.name} permanently deletes its {parts}."
    if not volume.backups:
        return f"{notice} It has no backup."
    latest = volume.backups[-1]
    return (
        f"{notice} Its latest backup was made {ago(latest.created_at, now).lower()}, and stays: "
        f"`pyswarm volume target restore {latest.target} {volume.name} {latest.id}` restores it."
    )
