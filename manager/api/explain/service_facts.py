"""The lines that `why` prints about a service, with one function for each subject (pure).

explanation.py puts them in order, and adds the remedies.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.rules.tasks.task_waits import update_wait_reason, wait_reason
from pyswarm.common.specs.storage.image_mounts import describe_written_files, without_seeds
from pyswarm.common.values.cron import next_run_time
from pyswarm.common.values.human import iso_time, plural
from pyswarm.common.values.image_reference import without_digest
from pyswarm.manager.api.explain.history import enum_text, update_step_text
from pyswarm.manager.api.explain.keeps_text import describe_keeps
from pyswarm.manager.api.explain.placement_advice import needs_node
from pyswarm.manager.api.explain.restarts import EmptySlot
from pyswarm.manager.core.operations.cluster_images import is_up, may_be_in_registry
from pyswarm.manager.core.orchestrator.members import MemberGate
from pyswarm.manager.core.orchestrator.moves.drain import disruption_budget, starts_first
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.core.scheduler.mounts.holds import stopping_hold
from pyswarm.manager.core.tasks.names import task_name
from pyswarm.manager.core.tasks.placement import is_drained
from pyswarm.manager.core.tasks.prefetch import awaits_scheduler
from pyswarm.manager.core.tasks.revisions import active_fallback_revision, fallback_revision
from pyswarm.manager.core.volumes.left_copies import describe_left_copy, left_copies
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.objects import ClusterImage, Service, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.spec import TaskSpec, images_of
from pyswarm.proto.model.states import TaskState, UpdateState

CAUSES_MAX = 10
"""How many different causes of a wait, or of an empty slot, are listed."""


def health_fact(health: ServiceHealth) -> str:
    since = f" since {iso_time(health.since)}" if health.since else ""
    return f"{health.state}{since}: {health.message}"


def keeps_facts(snapshot: Snapshot, service: Service) -> list[str]:
    kept = [f"each replica {text}"] if (text := describe_keeps(service)) else []
    left = left_copies(snapshot, service)[-CAUSES_MAX:]
    return [*kept, *(f"it has left data in {describe_left_copy(copy)}" for copy in left)]


def update_facts(service: Service) -> list[str]:
    if service.update_status.state is UpdateState.UNSET:
        return []
    return [": ".join(filter(None, update_step_text(service.update_status)))]


def job_facts(service: Service) -> list[str]:
    if not service.spec.mode.is_job:
        return []

    run = service.job_status
    if not run.iteration:
        return ["has not run yet"]
    message = f": {run.message}" if run.message else ""
    return [f"run {run.iteration} {enum_text(run.state)}{message}"]


def pending_facts(tasks: Sequence[Task]) -> list[str]:
    reasons = (task.status.err or task.status.message for task in tasks if needs_node(task))
    return [f"{count} pending: {reason}" for reason, count in _most_common_reasons(reasons)]


def failure_facts(failed: Sequence[Task]) -> list[str]:
    reasons = (task.status.err for task in failed)
    return [f"{count} failed: {reason}" for reason, count in _most_common_reasons(reasons)]


def image_fallback_facts(tasks: Sequence[Task]) -> list[str]:
    reasons = (known_reason(task.status.reason) for task in tasks if task.is_live)
    remarks = (reason.args["remark"] for reason in reasons if reason.code == ReasonCode.IMAGE_FALLBACK)
    return [f"{count} got their image by a fallback: {remark}" for remark, count in _most_common_reasons(remarks)]


def discarded_file_facts(tasks: Sequence[Task]) -> list[str]:
    """Return one line, about the latest task that has left files in an image mount; none if no task has."""
    continued = {(earlier_of(task).files_task_id, task.node_id) for task in tasks}
    ended = (task for task in tasks if (task.id, task.node_id) not in continued)
    writers = [(task, task.status.discarded_files) for task in ended if task.status.discarded_files is not None]
    if not writers:
        return []

    task, files = max(writers, key=lambda writer: writer[0].status.timestamp)
    others = f" ({len(writers) - 1} more did so too)" if writers[1:] else ""
    kept = "; its node keeps them for a time (`pyswarm data ls`)" if files.is_kept else ""
    return [
        f"task {task.id[:12]} wrote files in an image mount, which no later task gets{others}: "
        f"{describe_written_files(files)}{kept}; for such files to stay in place, mount a volume on their directory"
    ]


def working_version_facts(snapshot: Snapshot, service: Service, tasks: Sequence[Task]) -> list[str]:
    fallback = fallback_revision(snapshot, service)
    if fallback is None:
        return []

    image = without_digest(fallback.task_template.container_spec.image)
    count = sum(task.is_live and task.spec_version == fallback.spec_version for task in tasks)
    if lost := unavailable_image(snapshot, service, fallback.task_template):
        facts = [f"version {fallback.spec_version} has worked, but no available node is known to have its image {lost}"]
    else:
        facts = [f"its last working version is {fallback.spec_version} ({image}), with {plural(count, 'task')}"]

    if active_fallback_revision(snapshot, service) is not None:
        facts.append(f"new tasks get that version in the slots that version {service.spec_version} has not reached")
    return facts


def unavailable_image(snapshot: Snapshot, service: Service, template: TaskSpec) -> str:
    """Return an image of `template` that only the cluster had, and whose nodes are all gone; "" if there is none.

    A backup may still have it, but the cluster's state does not say which images were saved.
    """
    for reference in images_of(without_seeds(template)):
        records = snapshot.found_by(ClusterImage, "digest", reference.partition("@")[2])
        if may_be_in_registry(records):
            continue
        has_holder = any(is_up(snapshot.node(node_id)) for image in records for node_id in image.holders)
        if not has_holder and not _runs_image(snapshot, service, reference):
            return without_digest(reference)
    return ""


def _runs_image(snapshot: Snapshot, service: Service, reference: str) -> bool:
    """A node that runs an image serves it too, although it is not one of the holders."""
    for task in snapshot.tasks_of_service(service.id):
        if task.state is TaskState.RUNNING and is_up(snapshot.node(task.node_id)):
            revision = snapshot.revision_of(task)
            if revision is not None and reference in images_of(revision.task_template):
                return True
    return False


def empty_slot_facts(slots: Sequence[EmptySlot]) -> list[str]:
    """Return one line for each cause, with the details of the first slot that has it."""
    counts = Counter(slot.cause for slot in slots)
    first = {slot.cause: slot for slot in reversed(slots)}
    return [
        f"{count} {'given up' if first[cause].is_final else 'without a task'}: {first[cause].reason}"
        for cause, count in counts.most_common(CAUSES_MAX)
    ]


def wait_facts(service: Service, tasks: Sequence[Task]) -> list[str]:
    """Describe what keeps the assigned tasks from running, and what the update is waiting for."""
    waits: Counter[str] = Counter()
    for task in tasks:
        has_node = TaskState.ASSIGNED <= task.state <= TaskState.RUNNING or not awaits_scheduler(task)
        if not has_node:
            continue
        if reason := task.status.err or wait_reason(task, with_detail=True):
            state = enum_text(task.state) if task.is_wanted else "stopping"
            waits[f"{state}: {reason}"] += 1
    facts = [f"{count} {wait}" for wait, count in waits.most_common(CAUSES_MAX)]

    update_wait = update_wait_reason(service, tasks)
    if update_wait and update_wait != service.update_status.message:
        facts.append(f"the update is {update_wait}")
    return facts


def schedule_facts(service: Service) -> list[str]:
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


def move_facts(snapshot: Snapshot, service: Service, tasks: Sequence[Task], health: ServiceHealth) -> list[str]:
    """Describe the tasks that are marked for a move, and whether the disruption budget allows it."""
    drained = {node.id for node in snapshot.nodes() if is_drained(node)}
    moving = [t for t in tasks if t.is_live and (t.move is not None or t.node_id in drained)]
    if not moving or service.spec.mode.replicated is None:
        return []
    allowed = disruption_budget(service, len(slots_of(service, tasks)))
    order = "the new one first" if starts_first(snapshot, service) else "the old one stops first"
    return [
        f"{plural(len(moving), 'task')} to be moved, {order}; at most {plural(allowed, 'slot')} may be disrupted at "
        f"once, with {health.missing} not running now"
    ]


def member_facts(snapshot: Snapshot, service: Service, tasks: Sequence[Task], now: float) -> list[str]:
    """Name the member group, and the member that a drain or a move waits for. An update's status has its own wait."""
    gate = MemberGate(snapshot, service, now=now)
    if not gate.group:
        return []

    facts = [f"its member group is stopped one at a time: {', '.join(other.spec.name for other in gate.group)}"]
    for task in (task for task in tasks if task.is_live):
        node = snapshot.node(task.node_id)
        blocker = None
        if node is not None and is_drained(node):
            blocker = gate.drain_blocker(task, node)
        elif task.move is not None or stopping_hold(snapshot, task) is not None:
            blocker = gate.blocker(task.slot)
        if blocker is not None:
            return [*facts, f"{task_name(snapshot, task)} waits to leave its node, because {blocker.problem}"]
    return facts


def _most_common_reasons(reasons: Iterable[str]) -> list[tuple[str, int]]:
    return Counter(reason or "no reason yet" for reason in reasons).most_common(3)
