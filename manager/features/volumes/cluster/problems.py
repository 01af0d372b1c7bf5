"""Find the problems of a cluster volume in the store and its nodes' reports, each with its remedy (pure).

status.py shows them to users, and housekeeping.py stores their kinds for the alerts.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from pyswarm.common.rules.storage.pool_space import LOW_PERCENT
from pyswarm.common.specs.storage.cluster_volumes import ClusterOptions, cluster_options
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import (
    cluster_of,
    has_failed_primary,
    has_hung_disk,
    is_healthy,
)
from pyswarm.manager.core.volumes.data_sources import recovery_remedy
from pyswarm.manager.features.volumes.cluster.pools import GRACE_SECONDS, PoolReports
from pyswarm.manager.features.volumes.cluster.snapshots import next_snapshot_at
from pyswarm.manager.features.volumes.cluster.space import largest_volumes
from pyswarm.manager.features.volumes.cluster.standbys import cluster_set, failover_node, is_spread
from pyswarm.manager.features.volumes.cluster.sync_status import ONE_COPY, node_without_room, sync_problem
from pyswarm.manager.features.volumes.cluster.takeovers import (
    awaits_conversion,
    why_not_automatic,
    why_not_converted,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import CopyState, ManagedVolume, PoolAction

OVERDUE_INTERVALS: Final = 3
OVERDUE_SECONDS_MIN: Final = 60.0
SNAPSHOT_OVERDUE_SECONDS: Final = 3600.0
LIMIT_WARNING_PERCENT: Final = 80
SPACE_CLEARED_PERCENT: Final = 75
"""Hysteresis: a low pool stays a problem down to this level, because usage varies with each snapshot."""


class VolumeProblem(NamedTuple):
    """A problem of a volume. `cause` is error text from a node, which may mention other stacks' volumes."""

    kind: str
    message: str
    remedy: str
    cause: str = ""


def volume_problems(
    snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports, *, now: float
) -> Iterator[VolumeProblem]:
    yield from _job_problems(snapshot, volume)
    if cluster_of(volume).is_removing:
        return

    if (problem := primary_problem(snapshot, volume)) is not None:
        yield _with_failover_obstacle(snapshot, volume, pools, problem)
    if (problem := _conversion_problem(snapshot, volume)) is not None:
        yield problem

    if is_healthy(snapshot, volume):
        if (problem := _standby_problem(snapshot, volume, pools, now)) is not None:
            yield problem
        if (problem := _snapshot_problem(volume, now)) is not None:
            yield problem

    if (problem := _limit_problem(volume, pools)) is not None:
        yield problem
    yield from _space_problems(snapshot, volume, pools)
    yield from _diverged_data(snapshot, volume, pools)


def primary_problem(snapshot: Snapshot, volume: ManagedVolume) -> VolumeProblem | None:
    """Return why the volume's data cannot be used."""
    cluster = cluster_of(volume)
    if cluster.conflict:
        return VolumeProblem("conflict", cluster.conflict, _conflict_remedy(volume))
    if not has_failed_primary(snapshot, volume):
        return None

    node = snapshot.node(volume.node_id)
    subject = f"its node {volume.node_name}"
    recovery = recovery_remedy(snapshot, volume)
    if node is None:
        return VolumeProblem("lost", f"{subject} was removed", recovery)
    if cluster.is_missing:
        return VolumeProblem("lost", f"its data is missing from the pool of node {volume.node_name}", recovery)
    if is_lost(node):
        return VolumeProblem("unavailable", f"{subject} is down", recovery)
    if has_hung_disk(snapshot, node.id):
        return VolumeProblem("unavailable", f"the disk of {subject} does not respond", recovery)
    return VolumeProblem("pool", f"{subject} cannot open it", recovery, cluster.pool_error or volume.unseal_retry.error)


def _conflict_remedy(volume: ManagedVolume) -> str:
    cluster, name = cluster_of(volume), volume.name
    if cluster.device is not None:
        return f"Run `pyswarm volume failover {name}`. It continues on the node with the latest epoch."

    remedy = f"Choose the data to continue from with `pyswarm volume restore {name} ID`. "
    remedy += f"`pyswarm volume history {name}` lists the IDs"
    if cluster.copy_id:
        remedy += f"; the copy that the managers know is {cluster.copy_id}."
    else:
        remedy += f". To give the data up, remove the volume with `pyswarm volume rm {name}`."

    has_only_replicas = cluster.replica_node_ids and not cluster.copy_id
    if cluster.standby_node_id or has_only_replicas:
        remedy += f" `pyswarm volume failover {name}` continues from the standby instead."
    return remedy


def _with_failover_obstacle(
    snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports, problem: VolumeProblem
) -> VolumeProblem:
    """Add why a synchronous standby does not take over from the failed primary."""
    if cluster_of(volume).device is None or problem.kind == "conflict":
        return problem

    volumes = cluster_set(snapshot, volume)
    if failover_node(snapshot, volumes, pools, now=0) == volume.node_id:
        remedy = "Bring its standby back, or repair what `pyswarm doctor` reports on its nodes: no write is lost then. "
        remedy += f"Otherwise `pyswarm volume failover {volume.name}` continues on node {volume.node_name} alone."
        problem = problem._replace(remedy=remedy)

    reason = why_not_automatic(snapshot, volumes, pools)
    return problem._replace(message=f"{problem.message}, and it does not fail over: {reason}") if reason else problem


def _conversion_problem(snapshot: Snapshot, volume: ManagedVolume) -> VolumeProblem | None:
    cause = why_not_converted(snapshot, volume) if awaits_conversion(volume) else ""
    if not cause:
        return None
    command = f"pyswarm volume update -o standby={cluster_of(volume).options.get('standby', 'off')} {volume.name}"
    return VolumeProblem("standby", "it could not be converted", f"Fix the cause, then run `{command}`.", cause)


def _standby_problem(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports, now: float) -> VolumeProblem | None:
    cluster = cluster_of(volume)
    options = cluster_options(cluster.options)
    is_being_chosen = not cluster.standby_node_id and now < cluster.standby_since + GRACE_SECONDS
    if not options.has_standby or awaits_conversion(volume) or is_being_chosen:
        return None

    if (problem := _standby_node_problem(snapshot, volume, options)) is not None:
        return problem
    if not options.is_sync:
        return _replication_problem(snapshot, volume, pools, options.standby_seconds, now)

    is_starting = now < max(cluster.standby_since, pools.since) + GRACE_SECONDS
    texts = None if is_starting else sync_problem(snapshot, volume, pools)
    return None if texts is None else VolumeProblem("standby", *texts)


def _standby_node_problem(snapshot: Snapshot, volume: ManagedVolume, options: ClusterOptions) -> VolumeProblem | None:
    """Return the problem if the standby has no node, or one that is down or does not satisfy `standby-spread`."""
    cluster = cluster_of(volume)
    node_id = cluster.standby_node_id
    prefix = f"it has {ONE_COPY}, because " if options.is_sync else ""
    if not node_id:
        hint = " `pyswarm why SERVICE` says what the present nodes lack." if options.is_sync else ""
        return VolumeProblem("standby", f"{prefix}no node can be its standby", _add_node_remedy(options) + hint)

    subject = f"its standby on node {name_of_node(snapshot, node_id)}"
    if is_lost(snapshot.node(node_id)):
        is_awaited = cluster.device is not None and cluster.device.is_unconfirmed
        otherwise = "remove it with `pyswarm node rm`" if is_awaited else "add one that can replace it"
        return VolumeProblem("standby", f"{prefix}{subject} is down", f"Bring the node back, or {otherwise}.")
    if node_id != volume.node_id and not is_spread(snapshot, volume, node_id):
        return VolumeProblem("standby", f"{subject} does not satisfy standby-spread", _add_node_remedy(options))
    return None


def _add_node_remedy(options: ClusterOptions) -> str:
    package = "drbd-utils" if options.is_sync else "btrfs"
    spread = f", and that differs in the label {options.standby_spread}" if options.standby_spread else ""
    return f"Add an active node with {package} and enough space that can run the volume's services{spread}."


def _replication_problem(
    snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports, interval_seconds: float, now: float
) -> VolumeProblem | None:
    """Return the problem of a standby that is to receive a snapshot at this interval."""
    if volume.verify_error and not volume.policy.target:
        remedy = f"Fix the cause, then run `pyswarm volume verify {volume.name}` again."
        return VolumeProblem("standby", "its last verification failed", remedy, volume.verify_error)

    cluster = cluster_of(volume)
    node_id = cluster.standby_node_id
    subject = f"its standby on node {name_of_node(snapshot, node_id)}"
    remedy = "Check that the standby has free space and reaches the volume's node on TCP port 7947."
    cause = _standby_error(volume, pools)

    overdue_seconds = max(OVERDUE_INTERVALS * interval_seconds, OVERDUE_SECONDS_MIN)
    age_seconds = pools.replica_age_seconds(volume, node_id, now=now)
    if age_seconds is not None and age_seconds > overdue_seconds:
        return VolumeProblem("standby", f"{subject} is overdue: it is {age_seconds:.0f} s old", remedy, cause)
    if age_seconds is None and now >= max(cluster.standby_since + overdue_seconds, pools.since + GRACE_SECONDS):
        return VolumeProblem("standby", f"{subject} has reported no complete snapshot", remedy, cause)
    return None


def _standby_error(volume: ManagedVolume, pools: PoolReports) -> str:
    """Return the error that the standby reports for this volume or, if it lacks the volume, for its pool."""
    node_id = cluster_of(volume).standby_node_id
    if (entry := pools.entry(volume, node_id)) is not None:
        return entry.standby_error
    pool = pools.by_node.get(node_id)
    return "" if pool is None else pool.error


def _snapshot_problem(volume: ManagedVolume, now: float) -> VolumeProblem | None:
    due_at = next_snapshot_at(volume, now=now)
    if not due_at:
        return None
    if error := cluster_of(volume).snapshot_error:
        return VolumeProblem("snapshot", "its scheduled snapshot failed", "Fix the cause; it is tried again.", error)
    if now > due_at + SNAPSHOT_OVERDUE_SECONDS:
        message = f"its scheduled snapshot has been due for {(now - due_at) / 3600:.0f} h"
        remedy = f"`pyswarm volume snapshot {volume.name}` takes one, or names the operation that it waits for."
        return VolumeProblem("snapshot", message, remedy)
    return None


def _limit_problem(volume: ManagedVolume, pools: PoolReports) -> VolumeProblem | None:
    limit_bytes = cluster_options(cluster_of(volume).options).limit_bytes
    entry = pools.entry(volume, volume.node_id)
    if entry is None or not limit_bytes:
        return None

    percent = entry.used_bytes * 100 // limit_bytes
    if percent < LIMIT_WARNING_PERCENT:
        return None
    command = f"pyswarm volume update {volume.name} --limit-bytes SIZE"
    remedy = f"Delete data, or raise the limit in the stack file or with `{command}`."
    return VolumeProblem("limit", f"it uses {percent}% of its limit", remedy)


def _space_problems(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports) -> Iterator[VolumeProblem]:
    cluster = cluster_of(volume)
    if node_id := node_without_room(snapshot, volume, pools):
        message = f"it cannot grow to its limit: node {name_of_node(snapshot, node_id)} lacks the space"
        yield VolumeProblem("space", message, "Free space on that node's disk, or lower limit-bytes again.")
    if cluster.device is not None:
        return  # a device is preallocated

    low_percent = SPACE_CLEARED_PERCENT if "space" in cluster.alerts else LOW_PERCENT
    for node_id in dict.fromkeys((volume.node_id, cluster.standby_node_id)):
        pool = pools.by_node.get(node_id)
        if pool is None or is_lost(snapshot.node(node_id)):
            continue
        shortage = pool.usage.shortage(low_percent)
        if not shortage:
            continue

        node = name_of_node(snapshot, node_id)
        remedy = "Free space on that node's disk, or enlarge it."
        if node_id == volume.node_id:
            subject = f"its pool on node {node}"
            remedy = (
                f"Writes fail when the pool is full. {remedy} Or find room with `pyswarm volume ls --pools`, "
                f"and run `pyswarm volume move {volume.name} --to NODE`."
            )
        else:
            subject = f"the pool of its standby on node {node}"
            remedy = f"The standby falls behind when the pool is full. {remedy}"
        yield VolumeProblem("space", f"{subject} {shortage}", remedy, largest_volumes(pool))


def _diverged_data(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports) -> Iterator[VolumeProblem]:
    name = volume.name
    for node_id, earlier in pools.earlier_volumes(snapshot, volume).items():
        if earlier.active_copy_id and cluster_of(volume).epoch:
            yield VolumeProblem(
                "diverged",
                f"node {name_of_node(snapshot, node_id)} has an earlier volume of this name, with other data",
                f"It is listed, to be restored or removed, after `pyswarm volume rm {name}`. To keep the present data, "
                f"first take a snapshot and run `pyswarm volume restore {name} ID --as NEW`.",
            )

    for copy in volume.copies:
        if copy.is_diverged and copy.state is not CopyState.DISCARDING and snapshot.node(copy.node_id) is not None:
            yield VolumeProblem(
                "diverged",
                f"the saved copy {copy.id} on node {copy.node_name} may have writes that the volume lacks",
                f"Open it with `pyswarm volume restore {name} {copy.id} --as NEW`, "
                f"or delete it with `pyswarm data rm {copy.id}`.",
            )


def _job_problems(snapshot: Snapshot, volume: ManagedVolume) -> Iterator[VolumeProblem]:
    cluster = cluster_of(volume)
    for job in cluster.pending_jobs:
        node = name_of_node(snapshot, job.node_id or volume.node_id)
        if cluster.is_removing and is_lost(snapshot.node(job.node_id)):
            remedy = "Bring the node back, or remove it with `pyswarm node rm`."
            yield VolumeProblem("unavailable", f"its removal waits for node {node}, which is down", remedy)
        elif job.retry.error:
            work = "apply its limits" if job.action is PoolAction.CONFIGURE else "delete its data"
            remedy = "Fix the cause; the node keeps trying."
            yield VolumeProblem("pool", f"node {node} failed to {work}", remedy, job.retry.error)
