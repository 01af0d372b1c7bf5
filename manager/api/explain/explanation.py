"""Build the explanation that `pyswarm why` prints for a task, a service or a node (pure).

An explanation has the current state, every filter's verdict on every node where that matters, the history, and
remedies. It reads the same data as the orchestrator and the scheduler, and changes nothing.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct

from pyswarm.common.rules.health import Assessment
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.restart_tracker import earlier_of
from pyswarm.common.rules.slot_history import slot_key
from pyswarm.common.rules.state_reasons import task_reason
from pyswarm.common.rules.task_ends import is_node_fault
from pyswarm.common.rules.task_waits import is_retrying, update_wait_reason, wait_reason
from pyswarm.common.specs.cluster_volumes import has_cluster_mount
from pyswarm.common.specs.image_mounts import describe_written_files
from pyswarm.common.values.cron import next_run_time
from pyswarm.common.values.human import iso_time, plural
from pyswarm.common.values.image_reference import without_digest
from pyswarm.manager.api.explain.conditions import conditions_of_node, conditions_of_tasks, down_node_remedies
from pyswarm.manager.api.explain.history import (
    Commits,
    HistoryStep,
    enum_text,
    histories_of,
    history_of,
    update_step_text,
)
from pyswarm.manager.api.explain.host_data import host_path_facts, host_path_remedies
from pyswarm.manager.api.explain.host_folders import folder_remedies
from pyswarm.manager.api.explain.networks import networks_of_node, networks_of_service, networks_of_task
from pyswarm.manager.api.explain.restarts import EmptySlot, empty_slots, restart_limit_fact
from pyswarm.manager.api.explain.verdicts import NodeGroup, node_groups, remedies, verdicts_on
from pyswarm.manager.api.explain.volume_waits import (
    awaited_volume_nodes,
    data_remedies,
    lost_volume_remedies,
    operation_remedies,
    single_node_remedies,
    volume_node_groups,
)
from pyswarm.manager.core.allocator.addresses import full_network_name
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.health.counts import ReplicaCounts, service_counts
from pyswarm.manager.core.legacy.tasks import with_working_version
from pyswarm.manager.core.orchestrator.members import MemberGate
from pyswarm.manager.core.orchestrator.moves.drain import disruption_budget, drain_deadline, starts_first
from pyswarm.manager.core.orchestrator.moves.placement_violations import how_to_enforce, placement_violations
from pyswarm.manager.core.orchestrator.scaling import decide_scaling
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.core.scheduler.affinity import affinity_filter_for
from pyswarm.manager.core.scheduler.mounts.holds import stopping_hold
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.tasks.names import service_name_of, task_name
from pyswarm.manager.core.tasks.node_support import NodeSupport
from pyswarm.manager.core.tasks.placement import is_drained
from pyswarm.manager.core.tasks.prefetch import awaits_scheduler
from pyswarm.manager.core.tasks.revisions import active_fallback_revision, fallback_revision
from pyswarm.manager.core.volumes.cluster_users import cluster_volumes_on
from pyswarm.manager.core.volumes.locations import name_list
from pyswarm.manager.store.changes import Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import HealthReason, HealthState, ServiceHealth
from pyswarm.proto.model.objects import Node, Revision, Service, Task, revision_id
from pyswarm.proto.model.reasons import ReasonCode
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
    is_waiting = _is_waiting(task)
    revision = _desired_revision(snapshot, task) if is_waiting else snapshot.revision_of(task)
    facts = [f"created because: {task.why}"] if task.why else []
    if task.stop_why:
        facts.append(f"its desired state is {enum_text(task.desired_state)} because: {task.stop_why}")
    if task.is_live and task.move is not None:
        facts.append(f"to be moved elsewhere because: {task.move.why}")
    if task.is_prefetching:
        facts.append("its predecessor runs until the images of this task are on its node")
    elif task.start_after and task.desired_state is TaskState.READY:
        facts.append("prepared, and started once its predecessor has stopped and its delay is over")
    groups: tuple[NodeGroup, ...] = ()
    advice: tuple[str, ...] = ()
    service = snapshot.service(task.service_id)
    if service is not None and service.hold is not None and is_waiting:
        advice = _dependency_remedies(service)
    elif not awaits_scheduler(task):
        pass  # its node is chosen
    elif revision is not None and has_cluster_mount(revision.task_template):
        pass  # the volumes decide its node, and their feature explains that
    elif revision is not None and (hold_advice := operation_remedies(snapshot, revision, (task,))):
        advice = hold_advice
    elif revision is not None and is_waiting and (split_advice := single_node_remedies(snapshot, revision, (task,))):
        advice = split_advice
    elif service is not None and (folder_advice := folder_remedies(snapshot, service, (task,))):
        advice = folder_advice
    elif revision is not None and task.is_live:
        # Evaluate the nodes as if the task were not placed yet.
        others = (
            snapshot if is_waiting else snapshot.with_changes((Delete("task", task.id),), version=snapshot.version + 1)
        )
        volume_nodes = awaited_volume_nodes(snapshot, (task,)) if is_waiting else ()
        groups = volume_node_groups(snapshot, revision, volume_nodes) if volume_nodes else node_groups(others, revision)
        if is_waiting:
            advice = (
                data_remedies(snapshot, revision, volume_nodes) if volume_nodes else remedies(others, revision, groups)
            )
    if task.state.is_failure and not is_node_fault(task):
        advice = (f"Read its output: `pyswarm service logs {service_name_of(snapshot, task)}`.",)
    if service is not None and not task.is_live:
        slot = empty_slots(snapshot, service, snapshot.tasks_of_service(service.id)).get(slot_key(service, task))
        if slot is not None:
            facts.append(f"its slot was given up: {slot.reason}" if slot.is_final else slot.reason)
            advice += (slot.remedy,) if slot.remedy else ()
    conditions = conditions_of_tasks(snapshot, (task,))
    facts += (*conditions.facts, *_discarded_file_facts((task,)))
    advice = tuple(dict.fromkeys((*lost_volume_remedies(snapshot, (task,)), *advice, *conditions.remedies)))
    networks = networks_of_task(snapshot, task)
    return Explanation(
        kind="task",
        id=task.id,
        name=task_name(snapshot, task),
        state=_task_state(snapshot, task),
        facts=(*facts, *networks.facts),
        groups=groups,
        steps=history_of(task, commits, _node_names(snapshot)),
        remedies=(*advice, *networks.remedies),
    )


def explain_service(snapshot: Snapshot, service: Service, commits: Commits, now: float = 0.0) -> Explanation:
    """Explain a service's state: which tasks it has, and why others are missing."""
    counts = service_counts(snapshot, service)
    tasks = snapshot.tasks_of_service(service.id)
    assessment = Assessor(snapshot, now=now).assess(service, desired=counts.desired)
    health, status = assessment.health, service.update_status
    facts = [f"{health.state}{f' since {iso_time(health.since)}' if health.since else ''}: {health.message}"]
    if service.is_stopped:
        start = f"`pyswarm compose -p {service.stack} start` starts the stopped services of its stack."
        return Explanation("service", service.id, service.spec.name, "stopped", tuple(facts), remedies=(start,))
    if status.state is not UpdateState.UNSET:
        facts.append(": ".join(filter(None, update_step_text(status))))
    facts += _working_version_facts(snapshot, with_working_version(snapshot, service), tasks)
    if service.spec.mode.is_job:
        run = service.job_status
        summary = f"run {run.iteration} {enum_text(run.state)}{': ' + run.message if run.message else ''}"
        facts.append(summary if run.iteration else "has not run yet")
    facts += [*_schedule_facts(service), *_move_facts(snapshot, service, tasks, health)]
    facts += _member_facts(snapshot, service, tasks, now)
    waiting = [t for t in tasks if _is_waiting(t)]
    facts += [
        f"{count} pending: {reason}"
        for reason, count in _most_common_reasons(t.status.err or t.status.message for t in waiting)
    ]
    failed = [t for t in tasks if t.state.is_failure]
    facts += [f"{count} failed: {reason}" for reason, count in _most_common_reasons(t.status.err for t in failed)]
    facts += _wait_facts(service, tasks)
    facts += _discarded_file_facts(tasks)
    reasons = (task_reason(t.status) for t in tasks if t.is_live)
    remarks = (item.args["remark"] for item in reasons if item.code == ReasonCode.IMAGE_FALLBACK)
    facts += [f"{count} got their image by a fallback: {remark}" for remark, count in _most_common_reasons(remarks)]
    groups: tuple[NodeGroup, ...] = ()
    facts += host_path_facts(snapshot, service)
    advice = list(lost_volume_remedies(snapshot, tasks))
    if service.spec.stable_slots:
        scaling = decide_scaling(snapshot, service, slots_of(service, tasks), counts.desired)
        if scaling.wait:
            facts.append(scaling.wait)
            awaited = f"{service.spec.name}.{scaling.awaited}"
            advice.append(f"See what slot {scaling.awaited} waits for: `pyswarm why {awaited}`.")
    if violations := placement_violations(snapshot, service):
        facts += violations
        advice.append(f"{how_to_enforce(service)}.")
    empty = list(empty_slots(snapshot, service, tasks).values())
    facts += _empty_slot_facts(empty) or (restart_limit_fact(service) if failed else [])
    advice += list(dict.fromkeys(slot.remedy for slot in empty if slot.remedy))[:WAITING_MAX]
    revision = _revision_to_place(snapshot, service, waiting)
    if service.hold is not None:
        advice += _dependency_remedies(service)
    elif revision is not None and has_cluster_mount(revision.task_template):
        pass  # as in `explain_task`
    elif revision is not None and (hold_advice := operation_remedies(snapshot, revision, waiting)):
        advice += hold_advice
    elif revision is not None and (split_advice := single_node_remedies(snapshot, revision, waiting)):
        advice += split_advice
    elif folder_advice := folder_remedies(snapshot, service, tasks):
        advice += folder_advice
    elif revision is not None:
        volume_nodes = awaited_volume_nodes(snapshot, waiting)
        groups = (
            volume_node_groups(snapshot, revision, volume_nodes) if volume_nodes else node_groups(snapshot, revision)
        )
        has_no_suitable_node = service.spec.mode.is_per_node and NodeSupport(snapshot, service).has_no_suitable_node
        if waiting or has_no_suitable_node:
            advice += (
                data_remedies(snapshot, revision, volume_nodes)
                if volume_nodes
                else remedies(snapshot, revision, groups)
            )
    if is_retrying(service) or status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED):
        advice.append(_failed_update_remedy(snapshot, service))
    if failed and health.missing:
        advice += host_path_remedies(snapshot, service, failed)
    if is_retrying(service) or (failed and health.missing) or health.state == HealthState.CRASH_LOOP:
        advice.append(f"Read its output: `pyswarm service logs {service.spec.name}`.")
    conditions = conditions_of_tasks(snapshot, tasks)
    facts += conditions.facts
    advice += [remedy for remedy in conditions.remedies if remedy not in advice]
    networks = networks_of_service(snapshot, service, tasks)
    facts += networks.facts
    advice += networks.remedies
    names = _node_names(snapshot)
    steps = list(history_of(service, commits, names))
    histories = histories_of(tasks, commits, names)
    for task in tasks:
        name = task_name(snapshot, task)
        steps += [HistoryStep(s.index, s.at, f"{name} {s.what}", s.cause) for s in histories[task.id]]
    steps.sort(key=lambda step: (step.index, step.at))
    return Explanation(
        kind="service",
        id=service.id,
        name=service.spec.name,
        state=_service_state(counts, assessment),
        facts=tuple(facts),
        groups=groups,
        steps=tuple(steps[-STEPS_MAX:]),
        remedies=tuple(advice),
    )


def _failed_update_remedy(snapshot: Snapshot, service: Service) -> str:
    previous, working = service.previous_spec, fallback_revision(snapshot, service)
    if previous is None:  # after an automatic rollback
        return "Fix it and update again."
    was_updated_twice = working is not None and working.spec_version < service.spec_version - 1
    if working is not None and was_updated_twice and working.task_template != previous.task_template:
        return "Fix it and update again. A rollback would return to an update that did not complete either."
    return f"Fix it and update again, or go back: `pyswarm service rollback {service.spec.name}`."


def explain_node(snapshot: Snapshot, node: Node, commits: Commits) -> Explanation:
    """Explain a node's state: which tasks it has, and why it rejects the tasks that are pending."""
    tasks = snapshot.tasks_of_node(node.id)
    assigned = [t for t in tasks if TaskState.ASSIGNED <= t.state <= TaskState.RUNNING]
    stopping = sum(not t.is_wanted for t in assigned)
    facts = [f"holds {plural(len(assigned), 'task')}" + (f", {stopping} stopping" if stopping else "")]
    assigned_ids = {task.id for task in assigned}
    prefetching = [
        t
        for t in snapshot.tasks()
        if t.prefetch
        and t.is_prefetching
        and (t.prefetch.node_id == node.id or t.prefetch.predecessor_id in assigned_ids)
    ]
    reasons = [(t, reason) for t in (*assigned, *prefetching) if (reason := t.status.err or wait_reason(t))]
    facts += [f"{task_name(snapshot, task)}: {reason}" for task, reason in reasons[:WAITING_MAX]]
    if is_drained(node) and assigned:
        facts.append(
            f"drained: tasks may stay until {iso_time(drain_deadline(node))}, if others cannot run in their place"
        )
    if volumes := cluster_volumes_on(snapshot, node.id):
        moving = "; their tasks may stay for as long as volumes are being moved" if is_drained(node) else ""
        facts.append(f"has the cluster volumes {name_list(volumes)}{moving}")
    # Tasks that are not PENDING yet are waiting for other services, not for a node.
    waiting = [t for t in snapshot.tasks() if _is_waiting(t) and t.state is TaskState.PENDING]
    table = NodeTable(snapshot)
    facts += [line for t in waiting[:WAITING_MAX] if (line := _refusal_fact(snapshot, node, t, table))]
    if len(waiting) > WAITING_MAX:
        facts.append(f"{plural(len(waiting) - WAITING_MAX, 'more task')} waiting for a node")
    state = f"{enum_text(node.status.state)}, availability {enum_text(node.spec.availability)}"
    if node.status.message:
        state += f" ({node.status.message})"
    conditions = conditions_of_node(node)
    facts += conditions.facts
    networks = networks_of_node(node)
    return Explanation(
        kind="node",
        id=node.id,
        name=node_name(node),
        state=state,
        facts=(*facts, *networks.facts),
        steps=history_of(node, commits, _node_names(snapshot)),
        remedies=(*down_node_remedies(node), *conditions.remedies, *networks.remedies),
    )


def explained_tasks(snapshot: Snapshot, explanation: Explanation) -> tuple[Revision | None, Sequence[Task]]:
    """Return the tasks whose placement an explanation covers, and their revision. None wait for other services."""
    if (task := snapshot.task(explanation.id)) is not None:
        service = snapshot.service(task.service_id)
        if not _is_waiting(task):
            return snapshot.revision_of(task), (task,)
        if service is None or service.hold is None:
            return _desired_revision(snapshot, task), (task,)
    elif (service := snapshot.service(explanation.id)) is not None and service.hold is None:
        tasks = snapshot.tasks_of_service(service.id)
        return _revision_to_place(snapshot, service, tasks), tasks
    return None, ()


def _discarded_file_facts(tasks: Sequence[Task]) -> list[str]:
    """Return one line, about the latest task that has left files in an image mount; none if no task has."""
    continued = {(earlier_of(task).files_task_id, task.node_id) for task in tasks}
    ended = (task for task in tasks if (task.id, task.node_id) not in continued)
    writers = [(task, task.status.discarded_files) for task in ended if task.status.discarded_files is not None]
    if not writers:
        return []
    task, files = max(writers, key=lambda writer: writer[0].status.timestamp)
    others = f" ({len(writers) - 1} more did so too)" if writers[1:] else ""
    kept = "; its node keeps them for a time (`pyswarm volume kept ls`)" if files.is_kept else ""
    return [
        f"task {task.id[:12]} wrote files in an image mount, which no later task gets{others}: "
        f"{describe_written_files(files)}{kept}; for such files to stay in place, mount a volume on their directory"
    ]


def _service_state(counts: ReplicaCounts, assessment: Assessment) -> str:
    health, ports = assessment.health, assessment.port_problem
    if health.reason == HealthReason.EXITED:
        return health.state
    unserved = f", but a port is not served by {ports.not_serving}" if ports else ""
    return f"{counts.running} of {counts.desired} tasks run{unserved}"


def _dependency_remedies(service: Service) -> tuple[str, ...]:
    """Return the remedies for a service that waits for its dependencies rather than for a node."""
    if service.hold is not None and service.hold.remedy:
        return (service.hold.remedy,)
    return tuple(
        f"Check the progress of {dep.service}: `pyswarm why {dep.service}`." for dep in service.spec.depends_on
    )


def _desired_revision(snapshot: Snapshot, task: Task) -> Revision | None:
    service = snapshot.service(task.service_id)
    return (service and _revision_to_place(snapshot, service, (task,))) or snapshot.revision_of(task)


def _revision_to_place(snapshot: Snapshot, service: Service, tasks: Iterable[Task]) -> Revision | None:
    """Return the revision that the waiting tasks will run, so that advice omits problems that are already fixed."""
    fallback = active_fallback_revision(snapshot, service)
    if fallback is not None and {task.spec_version for task in tasks if _is_waiting(task)} == {fallback.spec_version}:
        return fallback
    return snapshot.revision(revision_id(service.id, service.spec_version))


def _working_version_facts(snapshot: Snapshot, service: Service, tasks: Sequence[Task]) -> list[str]:
    fallback = fallback_revision(snapshot, service)
    if fallback is None:
        return []

    image = without_digest(fallback.task_template.container_spec.image)
    count = sum(task.is_live and task.spec_version == fallback.spec_version for task in tasks)
    facts = [f"its last working version is {fallback.spec_version} ({image}), with {plural(count, 'task')}"]
    if active_fallback_revision(snapshot, service) is not None:
        facts.append(f"new tasks get that version in the slots that version {service.spec_version} has not reached")
    return facts


def _empty_slot_facts(slots: Sequence[EmptySlot]) -> list[str]:
    """Return one line for each cause, with the details of the first slot that has it."""
    counts = Counter(slot.cause for slot in slots)
    first = {slot.cause: slot for slot in reversed(slots)}
    return [
        f"{count} {'given up' if first[cause].is_final else 'without a task'}: {first[cause].reason}"
        for cause, count in counts.most_common(WAITING_MAX)
    ]


def _wait_facts(service: Service, tasks: Sequence[Task]) -> list[str]:
    """Describe what the update is waiting for, and what keeps the assigned tasks from running."""
    reasons = Counter(
        f"{enum_text(task.state) if task.is_wanted else 'stopping'}: {reason}"
        for task in tasks
        if (TaskState.ASSIGNED <= task.state <= TaskState.RUNNING or not awaits_scheduler(task))
        and (reason := task.status.err or wait_reason(task, with_detail=True))
    )
    facts = [f"{count} {reason}" for reason, count in reasons.most_common(WAITING_MAX)]
    if (reason := update_wait_reason(service, tasks)) and reason != service.update_status.message:
        facts.append(f"the update is {reason}")
    return facts


def _schedule_facts(service: Service) -> list[str]:
    schedule, status = service.spec.schedule, service.cron
    if schedule is None:
        return []
    if schedule.suspended:
        return ["its schedule is suspended"]
    lines = [f"runs at {schedule.expression} ({schedule.time_zone})"]
    if last_checked_at := max(status.since, status.last_at):
        lines.append(f"next at {iso_time(next_run_time(schedule, last_checked_at))}")
    if status.message:
        lines.append(f"no run at {iso_time(status.last_at)}: {status.message}")
    return lines


def _move_facts(snapshot: Snapshot, service: Service, tasks: Sequence[Task], health: ServiceHealth) -> list[str]:
    """Describe the tasks that are marked for a move, and whether the disruption budget allows it."""
    drained = {node.id for node in snapshot.nodes() if is_drained(node)}
    moving = [t for t in tasks if t.is_live and (t.move is not None or t.node_id in drained)]
    if not moving or service.spec.mode.replicated is None:
        return []
    allowed = disruption_budget(service, len(slots_of(service, tasks)))
    order = "the new one first" if starts_first(service) else "the old one stops first"
    return [
        f"{plural(len(moving), 'task')} to be moved, {order}; at most {plural(allowed, 'slot')} may be disrupted at "
        f"once, with {health.missing} not running now"
    ]


def _member_facts(snapshot: Snapshot, service: Service, tasks: Sequence[Task], now: float) -> list[str]:
    """Name the member group, and the member that a drain or a move waits for. An update's status has its own wait."""
    gate = MemberGate(snapshot, service, now=now)
    if not gate.group:
        return []

    facts = [f"its member group is stopped one at a time: {', '.join(other.spec.name for other in gate.group)}"]
    for task in (task for task in tasks if task.is_live):
        node, blocker = snapshot.node(task.node_id), None
        if node is not None and is_drained(node):
            blocker = gate.drain_blocker(task, node)
        elif task.move is not None or stopping_hold(snapshot, task) is not None:
            blocker = gate.blocker(task.slot)
        if blocker is not None:
            return [*facts, f"{task_name(snapshot, task)} waits to leave its node, because {blocker.problem}"]
    return facts


def _node_names(snapshot: Snapshot) -> Mapping[str, str]:
    return {node.id: node_name(node) for node in snapshot.nodes()}


def _task_state(snapshot: Snapshot, task: Task) -> str:
    node = snapshot.node(task.node_id)
    where = f" on {node_name(node)}" if node is not None else ""
    reason = task.status.err or wait_reason(task, with_detail=True)
    suffix = f": {reason}" if reason else ""
    return f"{enum_text(task.state)}{where} (desired state: {enum_text(task.desired_state)}){suffix}"


def _refusal_fact(snapshot: Snapshot, node: Node, task: Task, table: NodeTable) -> str:
    revision = snapshot.revision_of(task)
    if revision is None:
        return ""
    verdicts = verdicts_on(table.infos[node.id], revision, affinity_filter_for(snapshot, revision, table))
    refusals = ", ".join(f"{v.filter} ({v.refusal})" for v in verdicts if v.refusal)
    if not refusals and full_network_name(task):
        return f"{task_name(snapshot, task)} could run here, but {task.status.err}"
    return f"{task_name(snapshot, task)} waits for a node; " + (
        f"refused here by {refusals}" if refusals else "it could run here"
    )


def _is_waiting(task: Task) -> bool:
    return task.is_live and task.state <= TaskState.PENDING and awaits_scheduler(task)


def _most_common_reasons(reasons: Iterable[str]) -> list[tuple[str, int]]:
    return Counter(reason or "no reason yet" for reason in reasons).most_common(3)
