"""Render the messages about a volume operation: its confirmation notice, its phases and its result (pure)."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from pyswarm.cli.records import TaskList
from pyswarm.cli.view.table import SHORT_ID
from pyswarm.cli.view.volumes.managed_volumes import HistoryEntry, RestorePlan, VolumeReport, select_history_entry
from pyswarm.common.rules.storage.mount_claims import slot_values
from pyswarm.common.rules.tasks.member_groups import member_key
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.common.values.human import ago, human_duration, size
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.model.volumes import (
    CopyState,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    VolumeCopy,
    VolumeOperation,
    VolumeSnapshot,
)

LIVE_WARNING: Final = (
    "a live backup reads the files while tasks write them, so it may mix old and new data. "
    "A database restored from it may be corrupt."
)

_NOUNS: Final = {OperationKind.VERIFY: "verification", OperationKind.CREATE: "creation"}
_PHASES: Final = {
    OperationPhase.FETCHING: "fetching the data into a new copy on {destination}",
    OperationPhase.STOPPING: "stopping the tasks",
    OperationPhase.SEALING: "taking the data on {source} out of use",
    OperationPhase.COPYING: "copying from {source} to {destination}",
    OperationPhase.ACTIVATING: "activating the new copy on {destination}",
    OperationPhase.REVERTING: "reverting; the data stays where it was",
}
_PHASES_BY_KIND: Final = {
    (OperationKind.BACKUP, OperationPhase.RUNNING): "backing up from {source} to {target}",
    (OperationKind.VERIFY, OperationPhase.FETCHING): "comparing the standby on {destination} with {source}",
    (OperationKind.VERIFY, OperationPhase.RUNNING): "checking the repository in {target}",
    (OperationKind.MOVE, OperationPhase.FETCHING): "copying from {source} to {destination} while the tasks run",
    (OperationKind.CREATE, OperationPhase.COPYING): "creating it on {destination}",
    (OperationKind.SNAPSHOT, OperationPhase.RUNNING): "taking a snapshot on {source}",
    (OperationKind.FAILOVER, OperationPhase.FETCHING): "making a writable copy of the standby on {destination}",
}
_SWITCHOVER_PHASES: Final = {
    OperationPhase.FETCHING: "waiting until the standby on {destination} is in sync",
    OperationPhase.ACTIVATING: "promoting the standby on {destination}",
}


def describe_operation(operation: VolumeOperation) -> str:
    """Return `the move of shop_data, shop_log`."""
    return f"the {_NOUNS.get(operation.kind, operation.kind.name.lower())} of {_volume_names(operation)}"


def phase_line(operation: VolumeOperation, node_names: Mapping[str, str]) -> str:
    """Describe the phase of an unfinished operation."""
    template = _PHASES_BY_KIND.get((operation.kind, operation.phase)) or _PHASES.get(operation.phase, "working")
    if operation.is_switchover:
        template = _SWITCHOVER_PHASES.get(operation.phase, template)
    elif operation.images and operation.phase is OperationPhase.FETCHING and operation.volumes[0].displaced_copy_id:
        template = "pulling the images on {destination} while the tasks run"  # only `local` volumes displace a copy
    text = template.format(
        source=node_names.get(operation.source_node_id, operation.source_node_id),
        destination=node_names.get(operation.destination_node_id, operation.destination_node_id),
        target=operation.target,
    )
    return f"{_volume_names(operation)}: {text}"


def running_users(operation: VolumeOperation, listing: TaskList) -> Iterator[Task]:
    """Yield the running tasks that mount one of the operation's volumes."""
    names = {volume.name for volume in operation.volumes}
    for task in listing.tasks:
        if task.state is TaskState.RUNNING and (revision := listing.revisions.get(task.revision_id)) is not None:
            values = slot_values(revision.service_name, task.slot)
            if any(expand_placeholders(mount.source, values) in names for mount in mounts_of(revision.task_template)):
                yield task


def member_wait_lines(operation: VolumeOperation, listing: TaskList) -> list[str]:
    """Explain a move whose tasks have not been asked to stop: the managers wait only for the other members."""
    services = (listing.services.get(task.service_id) for task in running_users(operation, listing) if task.is_live)
    name = next((service.spec.name for service in services if service is not None and member_key(service.spec)), "")
    if not name:
        return []
    return [
        f"{name} stops only when the other members of its group are up. `pyswarm why {name}` names the missing one.",
        f"To give up, run `pyswarm volume cancel {operation.volumes[0].name}`. "
        "To go on at the risk of the quorum, stop the service with `pyswarm compose stop`.",
    ]


def result_lines(operation: VolumeOperation, node_names: Mapping[str, str]) -> list[str]:
    """Return a line for each volume of an operation that has succeeded."""
    destination = node_names.get(operation.destination_node_id, operation.destination_node_id)
    return [_result_line(operation, volume, destination) for volume in operation.volumes]


def _result_line(operation: VolumeOperation, volume: OperationVolume, destination: str) -> str:
    backup_id = volume.backup_id[:SHORT_ID]
    amount = f" ({size(volume.size_bytes)})" if volume.size_bytes else ""
    match operation.kind:
        case OperationKind.BACKUP:
            pause = "live, no pause" if operation.is_live else f"tasks paused for {operation.pause_seconds:.2f}s"
            return f"Backed up {volume.name} to {operation.target} as {backup_id}: {size(volume.size_bytes)}, {pause}."
        case OperationKind.MOVE:
            return f"Moved {volume.name}{amount} to {destination}."
        case OperationKind.RESTORE:
            return f"Restored {volume.name}{amount} on {destination}{f' from {backup_id}' if backup_id else ''}."
        case OperationKind.SNAPSHOT:
            label = f" ({operation.label})" if operation.label else ""
            return (
                f"Took snapshot {backup_id}{label} of {volume.name}: tasks paused for {operation.pause_seconds:.2f}s."
            )
        case OperationKind.FAILOVER:
            return f"Failed over {volume.name} to {destination}."
        case _:
            checked = [f"the standby of {volume.name} on {destination}"] if destination else []
            checked += [f"the backups of {volume.name} in {operation.target}"] if operation.target else []
            return f"Verified {' and '.join(checked)}: no errors."


def retained_copy_lines(operation: VolumeOperation, report: VolumeReport, nodes: Mapping[str, Node]) -> Iterator[str]:
    """Yield a line for each retained copy of the volume's previous data. `nodes` has all nodes, by id."""
    ids = {id for volume in operation.volumes for id in (volume.old_copy_id, volume.displaced_copy_id)}
    name = report.volume.name
    for copy in (item for item in report.retained_copies if item.id in ids):
        node, hostname = nodes.get(copy.node_id), copy.node_name or copy.node_id
        was_missing = copy.is_diverged and copy.node_id == report.volume.node_id and not copy.size_bytes
        if node is None:
            yield f"The previous data of {name} was on {hostname}, which is no longer part of the cluster."
        elif node.status.state is NodeState.DOWN:
            yield f"If {hostname} returns with the previous data of {name}, that is kept as copy {copy.id[:SHORT_ID]}."
        elif not was_missing:
            lifetime = f" for {human_duration(copy.expires_at - copy.created_at)}" if copy.expires_at else ""
            yield (
                f"The previous data of {name} on {hostname} is kept{lifetime}. "
                f"To delete it: pyswarm data rm {copy.id[:SHORT_ID]}"
            )


def operation_error(operation: VolumeOperation) -> FailedPrecondition:
    return FailedPrecondition(f"{describe_operation(operation)} failed: {operation.error}", remedy=operation.remedy)


def describe_entry(entry: HistoryEntry, now: float) -> str:
    created = ago(entry.created_at, now).lower()
    if isinstance(entry, VolumeSnapshot):
        return f"snapshot {entry.label or entry.id[:SHORT_ID]} (taken {created})"
    if isinstance(entry, VolumeCopy):
        writes = "; may have writes that the volume lacks" * entry.is_diverged
        return f"copy {entry.id[:SHORT_ID]} (saved {created} on {entry.node_name or entry.node_id}{writes})"
    return f"{'live ' if entry.is_live else ''}backup {entry.id[:SHORT_ID]} (made {created})"


def restore_notice(plan: RestorePlan, *, to_node: str, now: float) -> Iterator[str]:
    """Yield the lines that state what a restore replaces."""
    (report, id), *others = plan.sources
    name, node, source = report.volume.name, report.node, _describe_source(report, id, now)
    entry = select_history_entry(report.volume, id) if id else None
    if isinstance(entry, VolumeCopy) and entry.expires_at and report.volume.cluster is None:
        yield f"This restores volume {name} from {source}."
        yield "If the volume exists, its tasks are stopped for the switch, and its data is kept as a saved copy."
        return
    if isinstance(entry, VolumeCopy) and entry.node_id != report.volume.node_id:
        to_node = to_node or entry.node_name  # a copy is restored on the node that has it
    if _is_data_missing(report):
        yield f"This restores volume {name} on {to_node or node} from {source}. {node} no longer has its data."
    elif report.is_node_lost:
        yield f"This restores volume {name} on {to_node or 'another node'} from {source}."
        yield f"Its node {node} is down or removed. The data there is not deleted, but services will no longer use it."
    else:
        destination = f" The restored volume will be on {to_node}." if to_node else ""
        yield f"This replaces the data of volume {name} on {node} with {source}.{destination}"
        yield "Its tasks are stopped for the switch. The current data is kept as a saved copy."
        # The managers refuse such a restore only after a task has reported that the data is gone, so warn here.
        if not id and (copy := _copy_newer_than_backups(report.volume)):
            yield (
                f"Warning: {describe_entry(copy, now)} is newer than that backup. If the volume has lost its data, "
                f"restore the copy instead: `pyswarm volume restore {name} {copy.id[:SHORT_ID]}`."
            )
    if others:
        yield "The volumes that are mounted with it are restored too (--only leaves them as they are):"
        yield from (f"  {other.volume.name}, from {_describe_source(other, id, now)}" for other, id in others)
    if plan.unchanged:
        yield f"Not restored: {', '.join(plan.unchanged)}. The tasks will have data from different moments."


def lost_volumes_notice(plans: Sequence[RestorePlan], *, to_node: str, now: float) -> Iterator[str]:
    yield f"This restores the following volumes on {to_node or 'other nodes'}:"
    for plan in plans:
        for index, (report, id) in enumerate(plan.sources):
            prefix = "    together with " if index else "  "
            yield f"{prefix}{report.volume.name} of {report.node}, from {_describe_source(report, id, now)}"
    yield "The data on the lost nodes is not deleted, but services will no longer use it."


def not_restored_warning(report: VolumeReport) -> str:
    problems = report.cluster_status.problems if report.cluster_status else filter(None, [report.data_problem])
    remedy = next((f". {item.remedy}" for item in problems if item.kind in ("unavailable", "lost", "pool")), "")
    return f"volume {report.volume.name} of {report.node} has no backup target, and is not restored{remedy}"


def _copy_newer_than_backups(volume: ManagedVolume) -> VolumeCopy | None:
    """Return the newest retained copy on another node than the volume's, if it is newer than every backup."""
    backed_up_at = max((backup.created_at for backup in volume.backups), default=0.0)
    copies = (item for item in volume.copies if item.state is CopyState.RETAINED and item.node_id != volume.node_id)
    newest = max(copies, key=lambda copy: copy.created_at, default=None)
    return newest if newest is not None and newest.created_at > backed_up_at else None


def _is_data_missing(report: VolumeReport) -> bool:
    if report.volume.cluster is not None:
        return report.volume.cluster.is_missing
    return report.data_problem is not None and not report.is_node_lost


def _describe_source(report: VolumeReport, id: str, now: float) -> str:
    """Describe entry `id`, or else the latest backup. After a cluster restore, the repository may have a newer one."""
    if id:
        entry = select_history_entry(report.volume, id)
        return f"backup {id}" if entry is None else describe_entry(entry, now)
    backups = report.volume.backups
    return "its latest backup" + (f", last known to be {describe_entry(backups[-1], now)}" if backups else "")


def _volume_names(operation: VolumeOperation) -> str:
    return ", ".join(volume.name for volume in operation.volumes)
