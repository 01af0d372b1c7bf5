"""Rows for the lists of cluster volumes and pools, and notices about failovers and conversions (pure)."""

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from pyswarm.cli.view.table import Column, Row, column
from pyswarm.cli.view.volumes.local_volumes import StoredVolume, volume_row
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport, activity, backup_summary
from pyswarm.common.docker_api.cluster_volume_json import UNUSABLE_STATES, ClusterVolumeInfo
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.storage.pool_space import PoolUsage
from pyswarm.common.specs.storage.cluster_volumes import CLUSTER, SYNC
from pyswarm.common.values.human import ago, natural_key, size, utc_time
from pyswarm.common.values.units import format_bytes, format_duration
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1.volumes_pb2 import PoolStatus

CLUSTER_VOLUME_COLUMNS: Final = (
    column("VOLUME NAME", "Name"),
    column("STATUS", "Status"),
    Column("NODE", lambda row: str(row["Node"] or "-"), "Node"),
    column("USED", "Used"),
    Column("STANDBY", lambda row: str(row["Standby"] or "-"), "Standby"),
    Column("BACKUP", lambda row: str(row["Backup"] or "-"), "Backup"),
)
POOL_COLUMNS: Final = (
    column("NODE", "Node"),
    column("STATUS", "Status"),
    column("USED", "Used"),
    column("CAPACITY", "Capacity"),
    column("AVAILABLE", "Available"),
    column("VOLUMES", "Volumes"),
    column("STANDBYS", "Standbys"),
    column("COPIES", "Copies"),
)


def short_row(info: ClusterVolumeInfo) -> Row:
    """Return the fields that `volume ls` has for all drivers."""
    stored = StoredVolume(info.volume.name, info.volume.created_at, info.cluster.labels, "", (), driver=CLUSTER)
    return {**volume_row(stored), "Scope": "global"}


def cluster_volume_rows(
    reports: Sequence[VolumeReport], node_names: Mapping[str, str], filters: Filters, *, now: float
) -> list[Row]:
    """Return rows for `volume ls --cluster` and `volume ls --nodes`."""
    return [
        {
            **short_row(info),
            "ID": info.volume.id,
            "Status": activity(report.operation, node_names) if report.operation else state_summary(info),
            "Availability": info.availability,
            "Node": node_names.get(info.volume.node_id, report.node),
            "NodeID": info.volume.node_id,
            "Used": usage_summary(info),
            "Size": "N/A" if info.used_bytes is None else size(info.used_bytes, 4),
            "SizeBytes": info.used_bytes,
            "Links": "N/A",
            "Standby": standby_summary(info),
            "Backup": backup_summary(report, now),
            "Services": ",".join(info.status.services),
        }
        for report in sorted(reports, key=lambda report: natural_key(report.volume.name))
        if (info := report.cluster_info) and info.matches(filters)
    ]


def pool_rows(pools: Sequence[PoolStatus], reports: Sequence[VolumeReport]) -> list[Row]:
    """Return rows for `volume ls --pools`."""
    infos = [info for report in reports if (info := report.cluster_info)]
    volumes = Counter(info.volume.node_id for info in infos)
    standbys = Counter(info.cluster.standby_node_id for info in infos)
    copies = Counter(copy.node_id for info in infos for copy in info.volume.copies)
    return [
        {
            "Node": pool.node_name,
            "NodeID": pool.node_id,
            **_pool_fields(pool),
            "Volumes": volumes[pool.node_id],
            "Standbys": standbys[pool.node_id],
            "Copies": copies[pool.node_id],
        }
        for pool in sorted(pools, key=lambda pool: natural_key(pool.node_name))
    ]


def _pool_fields(pool: PoolStatus) -> Row:
    usage = PoolUsage(pool.capacity_bytes, pool.used_bytes, pool.available_bytes)
    status = "node down" if pool.is_node_lost else "failed" if pool.is_failed else "low" if pool.is_low else "ok"
    texts = {
        "Used": f"{format_bytes(usage.used_bytes)} ({usage.percent}%)",
        "Capacity": format_bytes(usage.capacity_bytes),
        "Available": format_bytes(usage.available_bytes),
    }
    return {
        "Status": status,
        **(dict.fromkeys(texts, "N/A") if pool.is_failed else texts),
        "UsedBytes": usage.used_bytes,
        "CapacityBytes": usage.capacity_bytes,
        "AvailableBytes": usage.available_bytes,
    }


def pool_warnings(pools: Sequence[PoolStatus], reports: Sequence[VolumeReport]) -> list[str]:
    """Warn about nodes that have volumes but whose pools are missing from the list."""
    listed_ids = {pool.node_id for pool in pools}
    infos = (info for report in reports if (info := report.cluster_info) and info.cluster.epoch)
    missing = sorted(
        {info.volume.node_name for info in infos if info.volume.node_id not in listed_ids}, key=natural_key
    )
    if not missing:
        return []
    return [
        f"the list lacks the pools of nodes {', '.join(missing)}: the leader has no report from them. "
        "`pyswarm node ls` shows their status."
    ]


def state_summary(info: ClusterVolumeInfo) -> str:
    return info.status.state + ("" if info.availability == "active" else f" ({info.availability})")


def usage_summary(info: ClusterVolumeInfo) -> str:
    """Return `12GiB / 50GiB`. The units are binary, as they are in `limit-bytes`."""
    used = "N/A" if info.used_bytes is None else format_bytes(info.used_bytes)
    return f"{used} / {format_bytes(info.limit_bytes)}" if info.limit_bytes else used


def standby_summary(info: ClusterVolumeInfo) -> str:
    """Return `w2, 41s old`, `OVERDUE, w2, 12m old`, `w2, in sync`, and so on; "" if no standby is configured."""
    node, age = info.status.standby_node_name, info.standby_age_seconds
    is_overdue = any(problem.kind == "standby" for problem in info.status.problems)
    if state := info.status.sync_state:
        return state if node in ("", info.volume.node_name) else f"{node}, {state}"
    if not node:
        return "MISSING" if is_overdue else "pending" if info.wants_standby else ""
    return f"{'OVERDUE, ' * is_overdue}{node}, {'age unknown' if age is None else f'{_duration(age)} old'}"


def failover_notice(info: ClusterVolumeInfo, *, is_node_lost: bool = True) -> str:
    """Describe the data that a failover loses. Raises FailedPrecondition if the managers would clearly refuse it."""
    name, status = info.volume.name, info.status
    node, standby = info.volume.node_name or info.volume.node_id, status.standby_node_name
    if status.state in ("ready", "in use"):
        raise FailedPrecondition(
            f"volume {name} is available on {node}, so it needs no failover",
            remedy=f"`pyswarm volume move {name}` takes it to another node without losing a write.",
        )
    if not standby:
        remedies = (item.remedy for item in status.problems if item.kind in (*UNUSABLE_STATES, "pool"))
        history = f"`pyswarm volume history {name}` lists its backups and saved copies."
        raise FailedPrecondition(f"volume {name} has no standby", remedy=next(remedies, history))
    names, device = ", ".join(status.set or [name]), info.cluster.device
    if status.is_failover_lossless:
        return escape_line(f"This fails over {names} to {standby}, which was in sync.")
    if device is not None and standby == node:
        fate = "keeps its standby's data as a saved copy" if status.keeps_standby_copy else "deletes its standby's data"
        loss = f"If the disk of {node} had failed before it restarted, only the standby has the writes since then."
        return escape_line(f"This continues {names} on {node}, and {fate}. {loss}")
    if device is not None and device.is_in_sync:
        loss = f"{standby} was in sync, but cannot confirm that it has every write. The other node's data is kept."
    elif device is not None:
        loss = f"All writes that {standby} has missed will be lost. The other node's data is kept as a saved copy."
        if device.paired_at < info.cluster.replicated_at and not device.is_unconfirmed:
            loss = f"The standby was last in sync at {utc_time(info.cluster.replicated_at)}. {loss}"
        else:
            loss = f"It is unknown how far the standby is behind. {loss}"
    elif status.HasField("standby_loss_seconds"):
        loss = f"Writes from up to {_duration(status.standby_loss_seconds)} before {node} failed will be lost."
    else:
        loss = "All writes since the standby's last snapshot will be lost. The age of that snapshot is unknown."
    lines = [f"This fails over {names} to the standby on {standby}.", loss]
    if status.newer_than_standby:
        lines.insert(0, f"There is newer data than the standby's: {status.newer_than_standby}.")
    if is_node_lost:  # otherwise only its pool has failed, and the managers stop the task
        lines += (
            f"Make sure that {node} is off: if it is only unreachable, its task may still accept writes.",
            f"If {node} returns with its data, that is kept as a saved copy.",
        )
    return "\n".join(map(escape_line, lines))


def conversion_failure(reports: Sequence[VolumeReport], services: Collection[str]) -> FailedPrecondition | None:
    """Return the error if a volume of these services has failed to get or to lose `standby: sync`."""
    for info in filter(None, (report.cluster_info for report in reports)):
        is_converted = (info.cluster.options.get("standby") == SYNC) == (info.cluster.device is not None)
        if info.cluster.conversion_error and not is_converted and not set(services).isdisjoint(info.status.services):
            for problem in (item for item in info.status.problems if item.kind == "standby"):
                return FailedPrecondition(
                    f"volume {info.volume.name}: {problem.message}",
                    remedy=f"Its services use it as it was. {problem.remedy}",
                )
    return None


def _duration(seconds: float) -> str:
    """Round up, so that a loss is never understated."""
    return format_duration(math.ceil(seconds))


def removal_notice(info: ClusterVolumeInfo, *, now: float) -> str:
    """Return the warning of `volume rm`; "" if nothing is lost, or the managers will refuse: a service uses it."""
    volume, cluster = info.volume, info.volume.cluster
    # A volume that awaits its conversion has no data in a pool yet.
    if cluster is None or cluster.is_removing or info.status.services or not (cluster.epoch or volume.copies):
        return ""
    amount = f" ({size(info.status.used_bytes)})" if info.status.used_bytes else ""
    extras = {"standby": cluster.standby_node_id, "snapshots": cluster.snapshots, "saved copies": volume.copies}
    parts = ", ".join([f"data{amount}", *(name for name, present in extras.items() if present)])
    notice = f"removing cluster volume {volume.name} permanently deletes its {parts}."
    if not volume.backups:
        return f"{notice} It has no backup."
    latest = volume.backups[-1]
    return (
        f"{notice} Its latest backup was made {ago(latest.created_at, now).lower()}, and stays: "
        f"`pyswarm volume target restore {latest.target} {volume.name} {latest.id}` restores it."
    )
