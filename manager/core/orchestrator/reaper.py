"""Task reaper: decide which tasks and revisions to delete (pure).

A task with desired state REMOVE is deleted once it has stopped, or if it never reached a node, or if its node is
permanently gone. Deleting it earlier would leak containers and free ports that are still in use (swarm-pitfalls.md,
21). History (rules/tasks/slot_history.py) is deleted when its slot has more dead tasks than the limit. A revision is
deleted when no task has it or may get it. A removed service stops after its removed dependents (tasks/removals.py).
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from math import inf

from msgspec.structs import replace

from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.rules.tasks.slot_history import SlotKey, age_key, history_ids, is_dead, is_job_result, slot_key
from pyswarm.manager.core.orchestrator.ended_files import settle_files
from pyswarm.manager.core.orchestrator.timestamps import past_timestamp
from pyswarm.manager.core.orchestrator.volume_records import record_data_locations
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.removals import must_wait, waiting_revision, without_wait
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.store.changes import Change, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Service, Task
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import TaskState

NODE_GONE_SECONDS = 24 * 3600.0
"""A node that is down for this long is not expected back: its tasks are orphaned (SwarmKit dispatcher.go).

Those of a sole writer are not, because their end would start a second writer, and no silence proves that they ended.
"""

DEPENDENTS_RECHECK_SECONDS = 0.1
"""A removed service waits for other services, whose events do not mark it as dirty."""


def reap(snapshot: Snapshot, service_id: str, *, now: float) -> Plan:
    """Return the deletions for one service, whether it still exists or not."""
    service = snapshot.service(service_id)
    if service is None and (preparation := _before_deletions(snapshot, service_id, now)) is not None:
        return preparation

    tasks = snapshot.tasks_of_service(service_id)
    patience_seconds = _patience_seconds(service)
    expired = _expired_tasks(snapshot, service, tasks, patience_seconds, now)
    deletions = {task.id: Delete("task", task.id, task.version) for task in expired}
    remaining = [task for task in tasks if task.id not in deletions] if deletions else tasks
    on_lost_nodes = _on_lost_nodes(snapshot, remaining)

    changes: list[Change] = list(deletions.values())
    if service is None:
        changes += _remove_tasks(snapshot, remaining)
    else:
        changes += _orphan_tasks(snapshot, on_lost_nodes, patience_seconds, now)
        changes += settle_files(snapshot, service, remaining)
    for revision in _unused_revisions(snapshot, service_id, service, remaining):
        changes.append(Delete("revision", revision.id, revision.version))

    why = f"forgetting {len(deletions)} tasks" if deletions else ""
    return Plan(tuple(changes), _next_node_gone_at(snapshot, on_lost_nodes, patience_seconds, now), why)


def _before_deletions(snapshot: Snapshot, service_id: str, now: float) -> Plan | None:
    """Return what must be written or awaited before a removed service's tasks are deleted; None if there is nothing."""
    if locations := record_data_locations(snapshot, service_id):
        return Plan(locations, why="recording the data of a removed service")

    revision = waiting_revision(snapshot, service_id)
    return None if revision is None else _wait_for_dependents(snapshot, revision, now)


def _expired_tasks(
    snapshot: Snapshot, service: Service | None, tasks: Collection[Task], patience_seconds: float, now: float
) -> list[Task]:
    """Return the tasks to delete. One that has several reasons is listed for each."""
    expired = [task for task in tasks if not task.is_wanted and _can_be_deleted(snapshot, task, patience_seconds, now)]
    if service is not None:
        expired += _beyond_history(snapshot, service, tasks)
        expired += _of_removed_nodes(snapshot, service, tasks)
    return expired


def _on_lost_nodes(snapshot: Snapshot, tasks: Collection[Task]) -> list[Task]:
    node_ids = {task.node_id for task in tasks}
    lost_ids = {id for id in node_ids if is_lost(snapshot.node(id))}
    return [task for task in tasks if task.node_id in lost_ids] if lost_ids else []


def _unused_revisions(
    snapshot: Snapshot, service_id: str, service: Service | None, remaining: Collection[Task]
) -> list[Revision]:
    """Return the revisions that none of the `remaining` tasks has, and that no new task may get."""
    revisions = snapshot.revisions_of_service(service_id)
    versions = _versions_to_keep(service, remaining)
    if service is None and remaining:
        # The stop order needs a removed service's `removal` until its last task is gone.
        versions |= {revision.spec_version for revision in revisions if revision.removal is not None}
    return [revision for revision in revisions if revision.spec_version not in versions and revision.version > 0]


def _wait_for_dependents(snapshot: Snapshot, revision: Revision, now: float) -> Plan:
    """Keep a removed service's started tasks, or end the wait. No other task may start meanwhile."""
    if not must_wait(snapshot, revision, waited_seconds=now - past_timestamp(revision.updated_at, now=now)):
        return Plan((Update(without_wait(revision)),), why="it no longer waits for its dependents")
    unstarted = [task for task in snapshot.tasks_of_service(revision.service_id) if task.state < TaskState.STARTING]
    return Plan(tuple(_remove_tasks(snapshot, unstarted)), now + DEPENDENTS_RECHECK_SECONDS)


def _next_node_gone_at(snapshot: Snapshot, tasks: Iterable[Task], patience_seconds: float, now: float) -> float | None:
    """Return when the next of these tasks' nodes counts as permanently gone, unless it returns."""
    nodes = [snapshot.node(id) for id in {t.node_id for t in tasks if not t.state.is_terminal}]
    lost = [_gone_at(node, patience_seconds) for node in nodes if node is not None and is_lost(node)]
    return min((at for at in lost if now < at < inf), default=None)


def _patience_seconds(service: Service | None) -> float:
    """Return how long a node of the service's tasks may be down before it counts as permanently gone."""
    return inf if service is not None and service.keeps.is_sole_writer else NODE_GONE_SECONDS


def _gone_at(node: Node, patience_seconds: float) -> float:
    return node.status.changed_at + (0.0 if node.status.has_left else patience_seconds)


def _is_gone(node: Node | None, patience_seconds: float, now: float) -> bool:
    return node is None or (is_lost(node) and _gone_at(node, patience_seconds) <= now)


def _remove_tasks(snapshot: Snapshot, tasks: Iterable[Task]) -> list[Change]:
    return [
        Update(with_desired_state(task, TaskState.REMOVE, _why_removed(snapshot, task)))
        for task in tasks
        if task.desired_state < TaskState.REMOVE
    ]


def _why_removed(snapshot: Snapshot, task: Task) -> str:
    revision = snapshot.revision_of(task)
    return f"service {revision.service_name if revision is not None else task.service_id} was removed"


def _can_be_deleted(snapshot: Snapshot, task: Task, patience_seconds: float, now: float) -> bool:
    if task.desired_state < TaskState.REMOVE:
        return False
    never_sent = task.state < TaskState.ASSIGNED
    return task.state.is_terminal or never_sent or _is_gone(snapshot.node(task.node_id), patience_seconds, now)


def _orphan_tasks(snapshot: Snapshot, tasks: list[Task], patience_seconds: float, now: float) -> list[Change]:
    """Tasks of nodes that are permanently gone end as ORPHANED, so that nothing waits for their report."""
    changes: list[Change] = []
    for task in tasks:
        if task.state.is_terminal or task.state < TaskState.ASSIGNED:
            continue
        if _is_gone(snapshot.node(task.node_id), patience_seconds, now):
            status = replace(task.status, state=TaskState.ORPHANED, timestamp=now, message="its node is gone")
            status = replace(status, reason=status.reason if status.err else None)
            changes.append(
                Update(replace(task, status=status, desired_state=max(task.desired_state, TaskState.SHUTDOWN)))
            )
    return changes


def _beyond_history(snapshot: Snapshot, service: Service, tasks: Collection[Task]) -> list[Task]:
    """Return the dead tasks beyond each slot's limit, and those of forgotten runs. A task can be listed twice.

    A negative limit keeps both kinds.
    """
    limit = (snapshot.cluster.spec if snapshot.cluster is not None else ClusterSpec()).task_history_retention_limit
    if limit < 0:
        return []

    dead: defaultdict[SlotKey, list[Task]] = defaultdict(list)
    for task in tasks:
        if is_dead(task) and not is_job_result(service, task):
            dead[slot_key(service, task)].append(task)
    oldest = [task for members in dead.values() for task in sorted(members, key=age_key, reverse=True)[limit:]]

    # Whatever the limit, a dead task stays while decisions read it, such as the last attempt of its slot.
    deletable_ids = history_ids(service, tasks) if oldest else set()
    return [task for task in oldest if task.id in deletable_ids] + _of_forgotten_runs(service, tasks)


def _of_forgotten_runs(service: Service, tasks: Iterable[Task]) -> list[Task]:
    if service.spec.schedule is None:
        return []
    runs = {run.iteration for run in (*service.runs, service.job_status)}
    return [task for task in tasks if task.job_iteration not in runs and _has_ended(task)]


def _of_removed_nodes(snapshot: Snapshot, service: Service, tasks: Iterable[Task]) -> list[Task]:
    """The slot of a global service goes with its node."""
    if not service.spec.mode.is_per_node:
        return []
    return [task for task in tasks if _has_ended(task) and snapshot.node(task.node_id) is None]


def _has_ended(task: Task) -> bool:
    return task.state.is_terminal or is_dead(task)


def _versions_to_keep(service: Service | None, tasks: Collection[Task]) -> set[int]:
    """Return the versions of the tasks, and those that new tasks may get."""
    versions = {task.spec_version for task in tasks}
    if service is None:
        return versions
    if service.fallback_version:
        versions |= {service.fallback_version, *service.removed_slots.values()}
        versions |= {earlier_of(task).version_in_use for task in tasks}
    return versions | {service.spec_version}
