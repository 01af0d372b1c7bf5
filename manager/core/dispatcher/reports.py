"""Fold agents' task status reports into store changes (pure).

Only the node that a task is assigned to may report on it, a state is never lowered, and reports that do not advance the
task are dropped (swarm-pitfalls.md, 1 and 2). Changes get the manager's timestamp, so that decisions compare
timestamps of one clock. Reported texts are truncated: managers rewrite them with each of their own changes, and one
task too large for a Raft entry would block all of those.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.rules.storage.anonymous_volumes import volumes_to_name
from pyswarm.common.rules.tasks.served_ports import LISTENERS_MAX
from pyswarm.common.rules.tasks.servers import shows_server
from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.common.specs.storage.image_mounts import WRITTEN_PATHS_MAX
from pyswarm.common.specs.storage.replica_volumes import without_added_volumes
from pyswarm.common.values.ports import is_chosen_by_node
from pyswarm.manager.core.dispatcher.prefetch import pull_id, reported_task_id, with_pull_status
from pyswarm.manager.core.tasks.dependencies import dependency_graph
from pyswarm.manager.core.tasks.task_data import folders_of_slot, name_on_node
from pyswarm.manager.core.tasks.transitions import Actor, may_change
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import HostFolder, Listeners, Task, TaskStatus, WrittenFiles
from pyswarm.proto.model.reasons import AGENT_CODES, ReasonCode, StateReason
from pyswarm.proto.model.spec import container_names
from pyswarm.proto.model.states import TaskState

TEXT_MAX: Final = 2_000
"""The maximum stored length of a message, of an error, and of all arguments of a reason together."""

NAMED_VOLUMES_MAX: Final = 32
"""A task with more of them has the others stored when its successor reports them."""

_PATH_MAX: Final = 256
ID_MAX: Final = 64
"""The maximum stored length of a container id, and of a node condition's type."""


class Report(Struct, frozen=True):
    node_id: str
    task_id: str
    status: TaskStatus


def fold(snapshot: Snapshot, reports: Iterable[Report], *, now: float) -> Plan:
    """Return the changes that the reports justify. For each task, the last report with the highest state wins."""
    winners = _winning_reports(snapshot, reports)

    changes = []
    for task_id in sorted(winners):
        task = snapshot.task(task_id)
        assert task is not None
        report = winners[task_id]
        status = _storable_status(snapshot, task, report.status)

        is_about_pull = report.task_id != task_id  # an agent reports a task's prefetch under an id of its own
        if is_about_pull:
            updated = with_pull_status(snapshot, task, status, now=now)
            if updated != task:
                changes.append(Update(updated))
        elif next_status := _next_status(task, status, now):
            changes.append(Update(replace(task, status=next_status)))

    return Plan(tuple(changes), why=f"{len(changes)} status reports")


def withdrawal_reports(snapshot: Snapshot, node_id: str) -> list[Report]:
    """Return reports that take a node's running tasks out of load balancing, before its machine shuts down.

    A service that others on the node depend on stays, unless another node serves it: they need it until they exit.
    """
    running = [task for task in snapshot.tasks_of_node(node_id) if task.state is TaskState.RUNNING]
    dependency_ids = {id for ids in dependency_graph(snapshot, running).values() for id in ids}
    needed_ids = {id for id in dependency_ids if not _is_served_elsewhere(snapshot, id, node_id)}
    withdrawn = [task for task in running if task.service_id not in needed_ids]
    return [Report(node_id, task.id, replace(task.status, is_shut=True)) for task in withdrawn]


def _is_served_elsewhere(snapshot: Snapshot, service_id: str, node_id: str) -> bool:
    return any(task.node_id != node_id and is_ready(task) for task in snapshot.tasks_of_service(service_id))


def _winning_reports(snapshot: Snapshot, reports: Iterable[Report]) -> dict[str, Report]:
    """Return the one report that counts for each task, by task id."""
    winners: dict[str, Report] = {}
    for report in reports:
        task = snapshot.task(reported_task_id(report.task_id))
        if task is None or (report.node_id, report.task_id) != _expected_reporter(task):
            continue
        previous = winners.get(task.id)
        if previous is None or report.status.state >= previous.status.state:
            winners[task.id] = report
    return winners


def _expected_reporter(task: Task) -> tuple[str, str]:
    """Return the node that may report on a task, and the id that it must use."""
    if task.prefetch is not None and (id := pull_id(task)):
        return task.prefetch.node_id, id
    return task.node_id, task.id


def _next_status(task: Task, status: TaskStatus, now: float) -> TaskStatus | None:
    """Return the reported status with the manager's times; None if it is not allowed or changes nothing."""
    if status.state is TaskState.SHUTDOWN and task.stop_reason and task.stop_reason.code == ReasonCode.TIME_LIMIT:
        # The agent knows only that it was told to stop the task.
        status = replace(status, state=TaskState.FAILED, err=task.stop_why)

    if not may_change(task.state, status.state, Actor.AGENT):
        return None
    is_same_state = status.state == task.state
    if is_same_state and _same_except_timestamp(status, task.status):
        return None

    # The timestamp records when the state changed, so a change of details alone keeps it.
    timestamp = task.status.timestamp if is_same_state else now
    has_just_started = status.state is TaskState.RUNNING and not status.running_at
    running_at = now if has_just_started else status.running_at
    return replace(status, timestamp=timestamp, running_at=running_at)


def _storable_status(snapshot: Snapshot, task: Task, reported: TaskStatus) -> TaskStatus:
    """Return a reported status without what is invalid, too long, or unreadable for a manager of an older release."""
    # The manager sets the start time, and it stays after the task has ended.
    status = replace(_truncated(reported), running_at=task.status.running_at, has_served=False)
    if (shows_server(task.status) or shows_server(status)) and can_store(snapshot, "TaskStatus.has_served"):
        status = replace(status, has_served=True)

    if status.was_started and not can_store(snapshot, "TaskStatus.was_started"):
        status = replace(status, was_started=False)
    if status.was_unreached and not can_store(snapshot, "TaskStatus.was_unreached"):
        status = replace(status, was_unreached=False)
    if status.is_shut and status.state is not TaskState.RUNNING:
        status = replace(status, is_shut=False)
    if status.node_condition:
        status = replace(status, node_condition=_blamed_condition(status))
    if status.host_ports:
        status = replace(status, host_ports=_valid_host_ports(snapshot, task, status.host_ports))
    if status.listeners is not None and not _are_valid(status.listeners):
        status = replace(status, listeners=None)
    if status.discarded_files is not None:
        status = replace(status, discarded_files=_bounded_files(status.discarded_files))
    if status.reason is not None:
        status = replace(status, reason=_bounded(status.reason))
    elif previous_release.is_agents_report_of_power_loss(status.err):
        status = replace(status, reason=ReasonCode.CONTAINER_ERROR.of(cause=status.err))

    # A report without folders keeps those of an earlier one.
    folders = status.folders or task.status.folders
    if folders:
        status = replace(status, folders=_storable_folders(snapshot, task, folders))
    if status.named_volumes or task.status.named_volumes:
        status = replace(status, named_volumes=task.status.named_volumes or _valid_volumes(snapshot, task, status))
    return status


def _blamed_condition(status: TaskStatus) -> str:
    """A failure is blamed on the node only if the task never ran. Otherwise its restart policy decides."""
    failed_before_start = status.state.is_failure and not status.running_at
    return status.node_condition[:ID_MAX] if failed_before_start else ""


def _valid_host_ports(snapshot: Snapshot, task: Task, numbers: tuple[int, ...]) -> tuple[int, ...]:
    """Return the reported ports if there is exactly one for each that the node had to choose; otherwise none."""
    revision = snapshot.revision_of(task)
    expected = sum(map(is_chosen_by_node, revision.ports)) if revision is not None else 0
    return numbers if len(numbers) == expected and all(0 < number <= 65535 for number in numbers) else ()


def _are_valid(listeners: Listeners) -> bool:
    ports = (*listeners.ports, *listeners.loopback_ports)
    return len(ports) <= LISTENERS_MAX and all(0 < port <= 65535 for port in ports)


def _storable_folders(snapshot: Snapshot, task: Task, folders: Sequence[HostFolder]) -> tuple[HostFolder, ...]:
    """Return one report for each folder that the task mounts."""
    revision = snapshot.revision_of(task)
    if revision is None:
        return ()
    id_length_max = ID_MAX if can_store(snapshot, "HostFolder.disk_id") else 0
    reported = {
        folder.path: HostFolder(folder.path, folder.state, folder.is_created, disk_id=folder.disk_id[:id_length_max])
        for folder in folders
    }
    node = snapshot.node(task.node_id)
    paths = (
        name_on_node(path, node) for path in folders_of_slot(revision.task_template, revision.service_name, task.slot)
    )
    return tuple(reported[path] for path in paths if path in reported)


def _valid_volumes(snapshot: Snapshot, task: Task, reported: TaskStatus) -> tuple[ReplicaVolume, ...]:
    """They become mounts of the service, so a node may report only the names that the rule gives to this task's."""
    revision, volumes = snapshot.revision_of(task), reported.named_volumes[:NAMED_VOLUMES_MAX]
    if revision is None or not task.keeps_volumes:
        return ()

    # Another task's report may have added them to the revision already.
    template = without_added_volumes(revision.task_template)
    allowed: list[ReplicaVolume] = []
    for name in container_names(template):
        targets = [volume.target for volume in volumes if volume.container == name]
        allowed += volumes_to_name(template, name, targets, service_name=revision.service_name, slot=task.slot)
    return tuple(volume for volume in allowed if volume in volumes)


def _bounded_files(files: WrittenFiles) -> WrittenFiles:
    paths = tuple(path[:_PATH_MAX] for path in files.paths[:WRITTEN_PATHS_MAX])
    return WrittenFiles(paths, max(files.count, len(paths)), files.error[:TEXT_MAX], files.is_kept)


def _truncated(status: TaskStatus) -> TaskStatus:
    container = status.container_status
    if container is not None and len(container.container_id) > ID_MAX:
        status = replace(status, container_status=replace(container, container_id=container.container_id[:ID_MAX]))
    if max(len(status.message), len(status.err)) > TEXT_MAX:
        status = replace(status, message=status.message[:TEXT_MAX], err=status.err[:TEXT_MAX])
    return status


def _bounded(reason: StateReason) -> StateReason | None:
    """Return a reported reason with only its own arguments, truncated; None unless it is one that agents report."""
    if reason.code not in AGENT_CODES:
        return None

    args: dict[str, str] = {}
    remaining = TEXT_MAX
    for name in ReasonCode(reason.code).parameters:
        if name in reason.args:
            args[name] = reason.args[name][:remaining]
            remaining -= len(args[name])

    bounded = StateReason(reason.code, args)
    return bounded if bounded.is_known else None


def _same_except_timestamp(first: TaskStatus, second: TaskStatus) -> bool:
    return replace(first, timestamp=0.0) == replace(second, timestamp=0.0)
