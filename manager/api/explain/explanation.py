"""Build the explanation that `pyswarm why` prints for a task, a service or a node (pure).

An explanation has the current state, every filter's verdict on every node where that matters, the history, and
remedies. It reads the same data as the orchestrator and the scheduler, and changes nothing.
service_facts.py words the facts about a service, and placement_advice.py finds what keeps tasks from getting a node.
"""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.releases import unrestored_advice
from pyswarm.common.rules.tasks.failure_remedy import failure_remedy
from pyswarm.common.rules.tasks.health import Assessment
from pyswarm.common.rules.tasks.renewal import stale_files_remedy, was_only_renewed
from pyswarm.common.rules.tasks.slot_history import slot_key
from pyswarm.common.rules.tasks.task_ends import is_node_fault
from pyswarm.common.rules.tasks.task_waits import is_retrying, wait_reason
from pyswarm.common.values.human import iso_time, plural
from pyswarm.manager.api.explain.conditions import conditions_of_node, conditions_of_tasks, down_node_remedies
from pyswarm.manager.api.explain.history import Commits, HistoryStep, enum_text, histories_of, history_of
from pyswarm.manager.api.explain.host_folders import host_path_remedies
from pyswarm.manager.api.explain.networks import networks_of_node, networks_of_service, networks_of_task
from pyswarm.manager.api.explain.placement_advice import (
    desired_revision,
    needs_node,
    placement_of_service,
    placement_of_task,
    revision_to_place,
)
from pyswarm.manager.api.explain.restarts import EmptySlot, empty_slots, restart_limit_fact
from pyswarm.manager.api.explain.service_facts import (
    discarded_file_facts,
    empty_slot_facts,
    failure_facts,
    health_fact,
    image_fallback_facts,
    job_facts,
    keeps_facts,
    member_facts,
    move_facts,
    pending_facts,
    schedule_facts,
    unavailable_image,
    update_facts,
    wait_facts,
    working_version_facts,
)
from pyswarm.manager.api.explain.verdicts import NodeGroup, verdicts_on
from pyswarm.manager.api.explain.volume_waits import lost_volume_remedies, lost_writer_remedies
from pyswarm.manager.core.allocator.addresses import full_network_name
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.health.counts import ReplicaCounts, service_counts
from pyswarm.manager.core.orchestrator.moves.drain import drain_deadline
from pyswarm.manager.core.orchestrator.moves.placement_violations import how_to_enforce, placement_violations
from pyswarm.manager.core.orchestrator.scaling import decide_scaling
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.core.scheduler.affinity import affinity_filter_for
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.tasks.deferred_defaults import describe_deferred_defaults
from pyswarm.manager.core.tasks.names import service_name_of, task_name
from pyswarm.manager.core.tasks.placement import is_drained
from pyswarm.manager.core.tasks.revisions import fallback_revision
from pyswarm.manager.core.volumes.cluster_users import cluster_volumes_on
from pyswarm.manager.core.volumes.locations import name_list
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import HealthReason, HealthState, ServiceHealth
from pyswarm.proto.model.objects import Node, Revision, Service, Task
from pyswarm.proto.model.states import TaskState, UpdateState

STEPS_MAX = 30
"""How many of the latest steps of a service's tasks are shown."""

WAITING_MAX = 10


class Explanation(Struct, frozen=True):
    """`state` is one line, followed by `facts`; `groups` are nodes with the same verdicts; `remedies` are sentences."""

    kind: str
    id: str
    name: str
    state: str
    facts: tuple[str, ...] = ()
    groups: tuple[NodeGroup, ...] = ()
    steps: tuple[HistoryStep, ...] = ()
    remedies: tuple[str, ...] = ()


def explain_task(snapshot: Snapshot, task: Task, commits: Commits) -> Explanation:
    """Explain a task's state: why it exists, what it waits for, and what follows if it has ended."""
    facts = _intent_facts(task)

    placement = placement_of_task(snapshot, task)
    advice = [*lost_writer_remedies(snapshot, (task,)), *lost_volume_remedies(snapshot, (task,))]
    if task.state.is_failure and not is_node_fault(task):
        service = snapshot.service(task.service_id)
        remedy = "" if service is None else failure_remedy(service, (task,))
        advice.append(remedy or f"Read its output: `pyswarm service logs {service_name_of(snapshot, task)}`.")
    else:
        advice += placement.remedies

    if (slot := _slot_left_empty(snapshot, task)) is not None:
        facts.append(f"its slot was given up: {slot.reason}" if slot.is_final else slot.reason)
        if slot.remedy:
            advice.append(slot.remedy)

    conditions = conditions_of_tasks(snapshot, (task,))
    advice += conditions.remedies
    networks = networks_of_task(snapshot, task)
    return Explanation(
        kind="task",
        id=task.id,
        name=task_name(snapshot, task),
        state=_task_state(snapshot, task),
        facts=(*facts, *conditions.facts, *discarded_file_facts((task,)), *networks.facts),
        groups=placement.groups,
        steps=history_of(task, commits, _node_names(snapshot)),
        remedies=(*dict.fromkeys(advice), *networks.remedies),
    )


def _intent_facts(task: Task) -> list[str]:
    """Describe what the orchestrator wants of a task, and why."""
    facts = []
    if task.why:
        facts.append(f"created because: {task.why}")
    if task.stop_why:
        facts.append(f"its desired state is {enum_text(task.desired_state)} because: {task.stop_why}")
    if task.is_live and task.move is not None:
        facts.append(f"to be moved elsewhere because: {task.move.why}")

    if task.is_prefetching:
        facts.append("its predecessor runs until the images of this task are on its node")
    elif task.start_after and task.desired_state is TaskState.READY:
        facts.append("prepared, and started once its predecessor has stopped and its delay is over")
    return facts


def _slot_left_empty(snapshot: Snapshot, task: Task) -> EmptySlot | None:
    """Return why the slot of a task that has ended has no successor; None if it has one, or needs none."""
    service = snapshot.service(task.service_id)
    if service is None or task.is_live:
        return None
    slots = empty_slots(snapshot, service, snapshot.tasks_of_service(service.id))
    return slots.get(slot_key(service, task))


def _task_state(snapshot: Snapshot, task: Task) -> str:
    node = snapshot.node(task.node_id)
    where = f" on {node_name(node)}" if node is not None else ""
    reason = task.status.err or wait_reason(task, with_detail=True)
    suffix = f": {reason}" if reason else ""
    return f"{enum_text(task.state)}{where} (desired state: {enum_text(task.desired_state)}){suffix}"


def explain_service(snapshot: Snapshot, service: Service, commits: Commits, now: float = 0.0) -> Explanation:
    """Explain a service's state: which tasks it has, and why others are missing."""
    counts = service_counts(snapshot, service)
    assessment = Assessor(snapshot, now=now).assess(service, desired=counts.desired)
    health = assessment.health
    if service.is_stopped:
        start = f"`pyswarm compose -p {service.stack} start` starts the stopped services of its stack."
        remedy = unrestored_advice(service) if service.restore_error else start
        return Explanation(
            "service", service.id, service.spec.name, "stopped", (health_fact(health),), remedies=(remedy,)
        )

    tasks = snapshot.tasks_of_service(service.id)
    failed = [task for task in tasks if task.state.is_failure]
    facts = [
        health_fact(health),
        *update_facts(service),
        *working_version_facts(snapshot, service, tasks),
        *job_facts(service),
        *schedule_facts(service),
        *move_facts(snapshot, service, tasks, health),
        *member_facts(snapshot, service, tasks, now),
        *keeps_facts(snapshot, service),
        *describe_deferred_defaults(service),
        *pending_facts(tasks),
        *failure_facts(failed),
        *wait_facts(service, tasks),
        *discarded_file_facts(tasks),
        *image_fallback_facts(tasks),
    ]
    advice = [*lost_writer_remedies(snapshot, tasks), *lost_volume_remedies(snapshot, tasks)]

    if service.spec.stable_slots:
        scaling = decide_scaling(snapshot, service, slots_of(service, tasks), counts.desired)
        if scaling.wait:
            facts.append(scaling.wait)
            awaited = f"{service.spec.name}.{scaling.awaited}"
            advice.append(f"See what slot {scaling.awaited} waits for: `pyswarm why {awaited}`.")

    if violations := placement_violations(snapshot, service):
        facts += violations
        advice.append(f"{how_to_enforce(service)}.")

    if empty := list(empty_slots(snapshot, service, tasks).values()):
        facts += empty_slot_facts(empty)
        slot_remedies = dict.fromkeys(slot.remedy for slot in empty if slot.remedy)
        advice += list(slot_remedies)[:WAITING_MAX]
    elif failed:
        facts += restart_limit_fact(service)

    placement = placement_of_service(snapshot, service, tasks)
    advice += placement.remedies
    advice += _failure_remedies(snapshot, service, health, failed)

    # The remedies for placement may already cover a node's condition.
    conditions = conditions_of_tasks(snapshot, tasks)
    advice += [remedy for remedy in conditions.remedies if remedy not in advice]

    networks = networks_of_service(snapshot, service, tasks)
    return Explanation(
        kind="service",
        id=service.id,
        name=service.spec.name,
        state=_service_state(counts, assessment),
        facts=(*facts, *conditions.facts, *networks.facts),
        groups=placement.groups,
        steps=_latest_steps(snapshot, service, tasks, commits),
        remedies=(*advice, *networks.remedies),
    )


def _service_state(counts: ReplicaCounts, assessment: Assessment) -> str:
    if assessment.health.reason == HealthReason.EXITED:
        return assessment.health.state
    ports = assessment.port_problem
    unserved = f", but a port is not served by {ports.not_serving}" if ports else ""
    return f"{counts.running} of {counts.desired} tasks run{unserved}"


def _latest_steps(
    snapshot: Snapshot, service: Service, tasks: Sequence[Task], commits: Commits
) -> tuple[HistoryStep, ...]:
    """Merge the histories of the service and its tasks."""
    node_names = _node_names(snapshot)
    steps = list(history_of(service, commits, node_names))
    histories = histories_of(tasks, commits, node_names)
    for task in tasks:
        name = task_name(snapshot, task)
        steps += [HistoryStep(step.index, step.at, f"{name} {step.what}", step.cause) for step in histories[task.id]]

    steps.sort(key=lambda step: (step.index, step.at))
    return tuple(steps[-STEPS_MAX:])


def _failure_remedies(snapshot: Snapshot, service: Service, health: ServiceHealth, failed: Sequence[Task]) -> list[str]:
    """Return what to do about a failing update and failed tasks. Failures that were made up for need no remedy."""
    is_update_retrying = is_retrying(service)
    is_update_paused = service.update_status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
    has_unreplaced_failures = bool(failed and health.missing)
    # A restart resets the count of crashes.
    has_failed_restart = is_update_paused and was_only_renewed(service) and health.reason != HealthReason.GIVEN_UP
    keeps_crashing = health.state == HealthState.CRASH_LOOP or has_failed_restart

    advice = []
    if is_update_retrying or is_update_paused:
        advice.append(_failed_update_remedy(snapshot, service))
    if not (is_update_retrying or has_unreplaced_failures or keeps_crashing):
        return advice

    if has_unreplaced_failures and (remedies := host_path_remedies(snapshot, service, failed)):
        return [*advice, *remedies]
    if remedy := failure_remedy(service, failed):
        return [*advice, remedy]

    advice.append(f"Read its output: `pyswarm service logs {service.spec.name}`.")
    if keeps_crashing and service.keeps.files:
        advice.append(stale_files_remedy(service))
    return advice


def _failed_update_remedy(snapshot: Snapshot, service: Service) -> str:
    previous = service.previous_spec
    if previous is None:  # after an automatic rollback
        return "Fix it and update again."
    if was_only_renewed(service):
        return "Its last update only replaced its tasks. Fix the cause, then update or restart it again."

    working = fallback_revision(snapshot, service)
    was_updated_twice = working is not None and working.spec_version < service.spec_version - 1
    if working is not None and was_updated_twice and working.task_template != previous.task_template:
        return "Fix it and update again. A rollback would return to an update that did not complete either."

    if image := unavailable_image(snapshot, service, previous.task_template):
        return (
            f"Fix it and update again. A rollback needs image {image}, which no available node is known to have, "
            "so it works only if a backup of the cluster has that image."
        )
    return f"Fix it and update again, or go back: `pyswarm service rollback {service.spec.name}`."


def explain_node(snapshot: Snapshot, node: Node, commits: Commits) -> Explanation:
    """Explain a node's state: which tasks it has, and why it rejects the tasks that are pending."""
    assigned = [
        task for task in snapshot.tasks_of_node(node.id) if TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
    ]
    facts = _assigned_task_facts(snapshot, node, assigned)

    if is_drained(node) and assigned:
        deadline = iso_time(drain_deadline(node))
        facts.append(f"drained: tasks may stay until {deadline}, if others cannot run in their place")
    if volumes := cluster_volumes_on(snapshot, node.id):
        moving = "; their tasks may stay for as long as volumes are being moved" if is_drained(node) else ""
        facts.append(f"has the cluster volumes {name_list(volumes)}{moving}")

    facts += _refusal_facts(snapshot, node)

    conditions = conditions_of_node(node)
    networks = networks_of_node(node)
    return Explanation(
        kind="node",
        id=node.id,
        name=node_name(node),
        state=_node_state(node),
        facts=(*facts, *conditions.facts, *networks.facts),
        steps=history_of(node, commits, _node_names(snapshot)),
        remedies=(*down_node_remedies(node), *conditions.remedies, *networks.remedies),
    )


def _node_state(node: Node) -> str:
    message = f" ({node.status.message})" if node.status.message else ""
    return f"{enum_text(node.status.state)}, availability {enum_text(node.spec.availability)}{message}"


def _assigned_task_facts(snapshot: Snapshot, node: Node, assigned: Sequence[Task]) -> list[str]:
    """Count the node's tasks, and say what they and the prefetching tasks that concern this node are waiting for."""
    summary = f"holds {plural(len(assigned), 'task')}"
    if stopping := sum(not task.is_wanted for task in assigned):
        summary += f", {stopping} stopping"

    assigned_ids = {task.id for task in assigned}
    prefetching = [
        task
        for task in snapshot.tasks()
        if task.prefetch and task.is_prefetching
        if task.prefetch.node_id == node.id or task.prefetch.predecessor_id in assigned_ids
    ]

    waits = []
    for task in (*assigned, *prefetching):
        if reason := task.status.err or wait_reason(task):
            waits.append(f"{task_name(snapshot, task)}: {reason}")
    return [summary, *waits[:WAITING_MAX]]


def _refusal_facts(snapshot: Snapshot, node: Node) -> list[str]:
    """Say of the cluster's first pending tasks whether this node would take them."""
    # Tasks that are not PENDING yet are waiting for other services, not for a node.
    pending = [task for task in snapshot.tasks() if needs_node(task) and task.state is TaskState.PENDING]
    table = NodeTable(snapshot)

    facts = []
    for task in pending[:WAITING_MAX]:
        revision = snapshot.revision_of(task)
        if revision is None:
            continue
        verdicts = verdicts_on(table.infos[node.id], revision, affinity_filter_for(snapshot, revision, table))
        refusals = ", ".join(f"{verdict.filter} ({verdict.refusal})" for verdict in verdicts if verdict.refusal)

        name = task_name(snapshot, task)
        if refusals:
            facts.append(f"{name} waits for a node; refused here by {refusals}")
        elif full_network_name(task):
            facts.append(f"{name} could run here, but {task.status.err}")
        else:
            facts.append(f"{name} waits for a node; it could run here")

    if len(pending) > WAITING_MAX:
        facts.append(f"{plural(len(pending) - WAITING_MAX, 'more task')} waiting for a node")
    return facts


def explained_tasks(snapshot: Snapshot, explanation: Explanation) -> tuple[Revision | None, Sequence[Task]]:
    """Return the tasks whose placement an explanation covers, and their revision. None wait for other services."""
    if (task := snapshot.task(explanation.id)) is not None:
        service = snapshot.service(task.service_id)
        if not needs_node(task):
            return snapshot.revision_of(task), (task,)
        if service is None or service.hold is None:
            return desired_revision(snapshot, task), (task,)
    elif (service := snapshot.service(explanation.id)) is not None and service.hold is None:
        tasks = snapshot.tasks_of_service(service.id)
        return revision_to_place(snapshot, service, tasks), tasks
    return None, ()


def _node_names(snapshot: Snapshot) -> Mapping[str, str]:
    return {node.id: node_name(node) for node in snapshot.nodes()}
