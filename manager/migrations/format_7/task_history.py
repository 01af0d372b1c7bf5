"""Derive `Task.earlier` and `Service.working_version` from the task history of formats 1 to 6 (pure).

A store of format 7 can lack them too: its first leader derived them only before it deleted a task.
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise

from msgspec.structs import replace

from pyswarm.common.rules.tasks.restart_tracker import NO_ATTEMPTS, is_periodic, tracker_after
from pyswarm.common.rules.tasks.served_ports import UNFINISHED_UPDATES
from pyswarm.common.rules.tasks.slot_history import attempts_by_slot, without_history
from pyswarm.common.rules.tasks.task_ends import was_stopped_with_service
from pyswarm.manager.core.tasks.attempts import earlier_attempts
from pyswarm.manager.migrations.format_7.reason_codes import with_task_codes
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.attempts import RestartTracker
from pyswarm.proto.model.objects import Service, Task

REPLAYED_TASKS_MAX = 100
"""How far back a slot's history is read. Its length may be unlimited."""


def store_history_facts(snapshot: Snapshot) -> Iterator[Update]:
    for service in snapshot.services():
        if (converted := _with_working_version(snapshot, service)) is not service:
            yield Update(converted)

        stored = {task.id: with_task_codes(task) for task in snapshot.tasks_of_service(service.id)}
        for task in without_history(service, with_earlier_attempts(service, list(stored.values()))):
            if task is not stored[task.id]:
                yield Update(task)


def with_earlier_attempts(service: Service, tasks: Collection[Task]) -> Collection[Task]:
    """Return the tasks in the given order, each with the `earlier` that format 7 would have stored."""
    first_attempts = [(task.slot or task.node_id, task.job_iteration) for task in tasks if task.earlier is None]
    if len(first_attempts) == len(set(first_attempts)):
        return tasks

    derived: dict[str, Task] = {}
    for attempts in attempts_by_slot(service, tasks):
        if attempts[-1].earlier is None:
            derived |= {task.id: task for task in _replay(service, attempts[-REPLAYED_TASKS_MAX:])}
    return [derived.get(task.id, task) for task in tasks]


def _with_working_version(snapshot: Snapshot, service: Service) -> Service:
    """The working version of an unfinished update is the oldest that is still live, or else the newest that has run."""
    is_known = service.working_version > 0 or service.update_status.state not in UNFINISHED_UPDATES
    if is_known or service.spec_version == 1 or service.spec.mode.is_job:
        return service

    older = [task for task in snapshot.tasks_of_service(service.id) if task.spec_version < service.spec_version]
    ran = {task.spec_version for task in older if task.status.running_at}
    live = ran.intersection(task.spec_version for task in older if task.is_live)
    return replace(service, working_version=min(live) if live else max(ran, default=service.spec_version))


def _replay(service: Service, attempts: Sequence[Task]) -> list[Task]:
    replayed = [attempts[0]]
    for task in attempts[1:]:
        earlier = earlier_attempts(service, replayed, task)
        earlier = replace(
            earlier,
            tracker=task.earlier.tracker if task.earlier else _replayed_tracker(service, [*replayed, task]),
            overlaps=any(other.is_live or _has_outlived(other, task) for other in replayed),
        )
        replayed.append(replace(task, earlier=earlier))

    # After a failed update, the task that was stopped with its service is not the newest.
    last_written = max(reversed(attempts), key=lambda task: task.version)
    if last_written is not attempts[-1] and was_stopped_with_service(last_written) and not attempts[-1].is_wanted:
        replayed[-1] = replace(replayed[-1], stop_why=last_written.stop_why, stop_reason=last_written.stop_reason)
    return replayed


def _replayed_tracker(service: Service, attempts: Sequence[Task]) -> RestartTracker:
    """Return the tracker with which the last of a slot's tasks would have been created."""
    last, oldest = attempts[-1], attempts[0]

    # Earlier tasks may have been deleted, but only the successor of an exited task has a start delay.
    follows_crash = oldest.spec_version == last.spec_version and oldest.start_after > oldest.created_at > 0
    tracker = NO_ATTEMPTS.tracker
    if follows_crash and not is_periodic(service):
        tracker = RestartTracker(crashes=1, crashing_since=oldest.created_at)
    for task, successor in pairwise(attempts):
        if task.spec_version == last.spec_version:
            tracker = tracker_after(service, tracker, task, now=successor.created_at)
    return tracker


def _has_outlived(task: Task, successor: Task) -> bool:
    return successor.state.is_terminal and bool(task.status.running_at) and task.version > successor.version
