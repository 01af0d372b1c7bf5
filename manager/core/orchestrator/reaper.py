"""Task reaper: decide which tasks and revisions to delete (pure).

A task with desired state REMOVE is deleted once it has stopped, or if it never reached a node, or if its node is
permanently gone. A dead task is deleted when its slot has more of them than the history limit. A revision is deleted
when it is not current and no task refers to it. Deleting earlier would leak containers and free ports that are still in
use (swarm-pitfalls.md, 21).
"""

from collections.abc import Iterable

from msgspec.structs import replace

from pyswarm.common.rules.host_folders import lacked_folder
from pyswarm.common.rules.task_waits import current_update_config
from pyswarm.manager.core.orchestrator.slots import age_key, slot_key
from pyswarm.manager.core.orchestrator.updates.progress import failed_while_monitored
from pyswarm.manager.core.tasks.conditions import counts_as_attempt, is_node_fault
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.store.changes import Change, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import TaskState

NODE_GONE_SECONDS = 24 * 3600.0
"""A node that is down for this long is not expected back: its tasks are orphaned (SwarmKit dispatcher.go)."""


def reap(snapshot: Snapshot, service_id: str, *, now: float) -> Plan:
    """Return the deletions for one service, whether it still exists or not."""
    service = snapshot.service(service_id)
    tasks = snapshot.tasks_of_service(service_id)
    unwanted = [task for task in tasks if not task.is_wanted]
    to_delete = {task.id: task for task in unwanted if _can_be_deleted(snapshot, task, now)}
    if service is not None and (unwanted or service.spec.schedule is not None or service.spec.mode.is_per_node):
        to_delete |= {task.id: task for task in _beyond_history(snapshot, service, tasks)}
    changes: list[Change] = [Delete("task", task.id, task.version) for task in to_delete.values()]
    lost = {id for id in {task.node_id for task in tasks} if is_lost(snapshot.node(id))}
    on_lost_nodes = [task for task in tasks if task.node_id in lost] if lost else []
    changes += _orphan_tasks(snapshot, service, [task for task in on_lost_nodes if task.id not in to_delete], now)
    if service is None:
        changes += [
            Update(with_desired_state(task, TaskState.REMOVE, _why_removed(snapshot, task)))
            for task in tasks
            if task.id not in to_delete and task.desired_state < TaskState.REMOVE
        ]
    used_versions = {task.spec_version for task in tasks if task.id not in to_delete}
    if service is not None:
        used_versions.add(service.spec_version)
    unused = [r for r in snapshot.revisions_of_service(service_id) if r.spec_version not in used_versions]
    changes += [Delete("revision", revision.id, revision.version) for revision in unused if revision.version > 0]
    recheck_at = _next_node_gone_at(snapshot, on_lost_nodes, now)
    return Plan(tuple(changes), recheck_at, f"forgetting {len(to_delete)} tasks" if to_delete else "")


def _next_node_gone_at(snapshot: Snapshot, tasks: Iterable[Task], now: float) -> float | None:
    """Return when the next of these tasks' nodes counts as permanently gone, unless it returns."""
    nodes = [snapshot.node(id) for id in {t.node_id for t in tasks if not t.state.is_terminal}]
    lost = [_gone_at(node) for node in nodes if node is not None and is_lost(node)]
    return min((at for at in lost if at > now), default=None)


def _gone_at(node: Node) -> float:
    return node.status.changed_at + (0.0 if node.status.has_left else NODE_GONE_SECONDS)


def _is_gone(node: Node | None, now: float) -> bool:
    return node is None or (is_lost(node) and _gone_at(node) <= now)


def _why_removed(snapshot: Snapshot, task: Task) -> str:
    revision = snapshot.revision_of(task)
    return f"service {revision.service_name if revision is not None else task.service_id} was removed"


def _can_be_deleted(snapshot: Snapshot, task: Task, now: float) -> bool:
    if task.desired_state < TaskState.REMOVE:
        return False
    never_sent = task.state < TaskState.ASSIGNED
    return task.state.is_terminal or never_sent or _is_gone(snapshot.node(task.node_id), now)


def _orphan_tasks(snapshot: Snapshot, service: Service | None, tasks: list[Task], now: float) -> list[Change]:
    """Tasks of nodes that are permanently gone end as ORPHANED, so that nothing waits for their report."""
    changes: list[Change] = []
    for task in tasks:
        if task.state.is_terminal or task.state < TaskState.ASSIGNED or service is None:
            continue
        if _is_gone(snapshot.node(task.node_id), now):
            status = replace(task.status, state=TaskState.ORPHANED, timestamp=now, message="its node is gone")
            status = replace(status, reason=status.reason if status.err else None)
            changes.append(
                Update(replace(task, status=status, desired_state=max(task.desired_state, TaskState.SHUTDOWN)))
            )
    return changes


def _beyond_history(snapshot: Snapshot, service: Service, tasks: tuple[Task, ...]) -> list[Task]:
    limit = (snapshot.cluster.spec if snapshot.cluster is not None else ClusterSpec()).task_history_retention_limit
    if limit < 0:
        return []
    # Restart attempts are counted from the history, so it must reach that far back (swarm-pitfalls.md, 24).
    attempts = service.spec.task_template.restart_policy.max_attempts
    keep = max(limit, attempts + 1 if attempts > 0 else 0)
    dead: dict[object, list[Task]] = {}
    obsolete: list[Task] = []
    runs = {run.iteration for run in (*service.runs, service.job_status)}
    if service.spec.schedule is not None:
        obsolete = [task for task in tasks if task.job_iteration not in runs and task.state.is_terminal]
        tasks = tuple(task for task in tasks if task.job_iteration in runs)
    if service.spec.mode.is_per_node:
        # The slot was removed with its node. Otherwise short-lived nodes would leave their tasks behind forever.
        obsolete += [task for task in tasks if task.state.is_terminal and snapshot.node(task.node_id) is None]
        tasks = tuple(task for task in tasks if snapshot.node(task.node_id) is not None)
    for task in tasks:
        # A job's completed tasks are the record of its completion, so those of its current run stay.
        is_result = task.job_iteration in runs and task.state is TaskState.COMPLETE
        if task.state.is_terminal and not task.is_wanted and not (service.spec.mode.is_job and is_result):
            dead.setdefault(slot_key(service, task), []).append(task)
    excess = obsolete
    filled = {slot_key(service, task) for task in tasks if task.is_live}
    unstarted = {slot_key(service, task) for task in tasks if task.state < TaskState.STARTING and task.is_live}
    outdated = {slot_key(service, t) for t in tasks if t.spec_version != service.spec_version and t.is_live}
    for key, members in dead.items():
        members.sort(key=age_key, reverse=True)
        # An empty slot keeps its last task, which records that the restart policy allows no further attempt. The last
        # task is also kept if its node caused the failure, because the backoff is computed from it.
        expired = members[keep if key in filled and not is_node_fault(members[0]) else max(keep, 1) :]
        if expired and attempts > 0:
            # Tasks that do not count as restart attempts must not push those that do out of the history.
            counted = {task.id for task in list(filter(counts_as_attempt, members))[: attempts + 1]}
            expired = [task for task in expired if task.id not in counted]
        if key in unstarted:
            # Without these, the slot would try the nodes that lack its host folder again and again.
            expired = [t for t in expired if not (lacked_folder(t) and t.spec_version == service.spec_version)]
        if key in outdated:
            # The rejection shows that the slot's outdated task must be restarted as it is (updates/prefetch.py).
            attempt = next((task for task in members if task.spec_version == service.spec_version), None)
            expired = [task for task in expired if task is not attempt or task.state is not TaskState.REJECTED]
        if expired and service.update_status.state.is_in_progress:
            needed = _failures_needed_by_update(service, members)
            expired = [task for task in expired if task.id not in needed]
        excess += expired
    return sorted(excess, key=lambda t: t.id)


def _failures_needed_by_update(service: Service, newest_first: list[Task]) -> set[str]:
    """Return the IDs of a slot's last failure, and of the last one that counts towards the update's failure ratio."""
    config = current_update_config(service)
    failures = [task for task in newest_first if task.spec_version == service.spec_version and task.state.is_failure]
    counted = [task for task in failures if failed_while_monitored(service, task, config)]
    return {task.id for task in failures[:1] + counted[:1]}
