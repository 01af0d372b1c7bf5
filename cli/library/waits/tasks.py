"""Wait for tasks to move or stop: after a node drain, a rebalance, or the removal of a stack."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.waits.conditions import RemainingWork, WorkInProgress, wait_until
from pyswarm.cli.library.waits.volume_moves import VolumeMoves
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.logs import task_name
from pyswarm.common.rules.storage.mount_claims import slot_values
from pyswarm.common.rules.tasks.task_waits import pulled_bytes, reported_wait, wait_reason, waits_for_volume_operation
from pyswarm.common.specs.storage.volume_options import is_node_local_volume
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.common.values.human import plural
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import Availability, NodeState, TaskState

Report = Callable[[str], None]

STOP_SLACK_SECONDS = 60.0
"""How long a node may take to stop a task, beyond the task's own drain delay and stop grace period."""

PLACEMENT_SECONDS = 3.0
"""How long the scheduler may take to place a drained node's replacements after its last task has stopped."""

MOVE_SECONDS_MAX = 600.0
"""The managers abandon a move after half of this time, so this limit is only a safety net."""


async def wait_until_drained(client: ControlClient, node_id: str, *, notify: Report) -> None:
    """Wait until a drained node has no tasks; report how many remain and what they are waiting for.

    Raises FailedPrecondition if the node is made active again meanwhile or does not stop its tasks in time, and if one
    of its tasks is left with nowhere to run, or a cluster volume stays on it.
    """
    report, is_down = _without_repeats(notify), False
    moves = VolumeMoves(client, lambda move: move.source_node_id == node_id, report)

    async def remaining_work() -> RemainingWork | WorkInProgress | None:
        nonlocal is_down
        node = await client.node(node_id)
        name = node.description.hostname or node.id
        if node.spec.availability is not Availability.DRAIN:
            raise FailedPrecondition(
                f"node {name} is no longer being drained", remedy=f"Run `pyswarm node ps {node_id}` to list its tasks."
            )
        if node.status.state in (NodeState.DOWN, NodeState.DISCONNECTED):
            notify(f"node {name} is {node.status.state.name.lower()}: its tasks have been replaced")
            is_down = True
            return None
        listing = await client.tasks(node_ids=[node_id])
        tasks = _active_tasks(listing)
        report(
            f"{name}: {len(tasks)} task{'' if len(tasks) == 1 else 's'} left" if tasks else f"{name}: no task is left"
        )
        slots = await _slots_of(client, listing, tasks)
        for line in _reason_lines(slots, slots.tasks):
            report(line)
        if (rejected := _rejected_replacement(slots, since=node.availability_since)) is not None:
            raise FailedPrecondition(
                f"task {task_name(rejected, slots)} cannot replace the one on node {name}: {rejected.status.err}",
                remedy="The drain goes on, and stops the running task at its timeout. "
                f"To keep it: `pyswarm node update --availability active {node_id}`.",
            )
        return (
            WorkInProgress() if await moves.check() else _pending_stops(listing, tasks, node.spec.drain_timeout_seconds)
        )

    async def remaining_placement() -> RemainingWork | WorkInProgress | None:
        if await moves.check():
            return WorkInProgress()
        return await _pending_placements(client, node_id, report) or _volumes_left(moves, node_id)

    await wait_until(client, remaining_work, kinds=("task", "node"), should_poll=moves.has_volumes)
    if not is_down:  # the tasks of a node that is down were replaced regardless of the drain
        await wait_until(client, remaining_placement, kinds=("task", "node"), should_poll=moves.has_volumes)


async def wait_until_moved(client: ControlClient, task_ids: Sequence[str], *, notify: Report) -> None:
    """Wait until all of these tasks have moved. Raises FailedPrecondition if some could not be moved in time."""
    report = _without_repeats(notify)
    moves = VolumeMoves(client, lambda move: move.reason == "rebalance", report)

    async def remaining_work() -> RemainingWork | WorkInProgress | None:
        listing = await client.tasks(ids=task_ids)
        tasks = [t for t in listing.tasks if t.id in task_ids]
        moving = [t for t in tasks if t.is_live and t.move is not None]
        if await moves.check():
            return WorkInProgress()
        if moves.unmoved and not moving:
            raise FailedPrecondition(
                f"failed to move {', '.join(sorted(moves.unmoved))}: the volumes and their tasks stay where they are",
                remedy="`pyswarm why SERVICE` shows the cause.",
            )
        report(f"{len(task_ids) - len(moving)} of {len(task_ids)} tasks moved")
        slots = await _slots_of(client, listing, moving)
        reasons = _reason_lines(slots, slots.tasks)
        since = min((t.move.since for t in moving if t.move is not None), default=0.0)
        if (rejected := _rejected_replacement(slots, since=since)) is not None:
            reasons.append(f"{task_name(rejected, slots)}: {rejected.status.err}")
        for line in reasons:
            report(line)
        if any(task.is_live and pulled_bytes(known_reason(task.status.reason)) for task in slots.tasks):
            return WorkInProgress()  # the managers end the move if the download stalls
        if moving:
            error = FailedPrecondition(
                "; ".join([f"no task has been moved for {MOVE_SECONDS_MAX:g} s", *reasons[:1]]),
                remedy=f"Run `pyswarm why {moving[0].id[:12]}` for details.",
            )
            return RemainingWork(len(moving), MOVE_SECONDS_MAX, error)
        unmoved = [t for t in tasks if t.is_live]
        if unmoved:
            raise FailedPrecondition(
                f"{plural(len(unmoved), 'task')} could not be moved in time, and will stay in place",
                remedy=f"Run `pyswarm why {unmoved[0].id[:12]}` for details.",
            )
        return None

    await wait_until(client, remaining_work, kinds=("task",), should_poll=moves.has_volumes)


async def wait_until_stopped(client: ControlClient, task_ids: Sequence[str], *, notify: Report) -> None:
    """Return once all containers of these tasks are gone. Raises FailedPrecondition if one does not stop."""
    report = _without_repeats(notify)

    async def remaining_work() -> RemainingWork | None:
        listing = await client.tasks(ids=task_ids)
        active = _active_tasks(listing)
        for line in _reason_lines(listing, active):
            report(line)
        return _pending_stops(listing, active, 0.0)

    if task_ids:
        await wait_until(client, remaining_work, kinds=("task",))


def _without_repeats(notify: Report) -> Report:
    printed: set[str] = set()

    def notify_once(text: str) -> None:
        if text not in printed:
            printed.add(text)
            notify(text)

    return notify_once


def _pending_stops(listing: TaskList, active: Sequence[Task], extra_seconds: float) -> RemainingWork | None:
    """Return the timeout for these tasks to stop and the error to raise after it; None if no task is active."""
    if not active:
        return None
    revisions = (listing.revisions.get(task.revision_id) for task in active)
    specs = [revision.task_template.container_spec for revision in revisions if revision is not None]
    longest = max((spec.drain_delay_seconds + spec.stop_grace_period_seconds for spec in specs), default=0.0)
    limit, task = extra_seconds + longest + STOP_SLACK_SECONDS, active[0]
    others = f" (and {len(active) - 1} more)" if active[1:] else ""
    node = listing.hostname(task.node_id)
    reason = task.status.err or wait_reason(task) or "it has not been asked to stop yet"
    if (task_node := listing.nodes.get(task.node_id)) is not None and task_node.status.state is not NodeState.READY:
        reason = f"the node is {task_node.status.state.name.lower()}"
    error = FailedPrecondition(
        f"task {task_name(task, listing)}{others} has not stopped on node {node} within {limit:g} s: {reason}",
        remedy=f"The cluster keeps trying: see `pyswarm why {task.node_id}`.",
    )
    return RemainingWork(len(active), limit, error)


async def _pending_placements(client: ControlClient, node_id: str, report: Report) -> RemainingWork | None:
    """Return the remaining work for the node's tasks whose replacements are unscheduled, or None if there is none."""
    # The history limit may have removed the stopped tasks, so their services are not known.
    listing, node = await client.tasks(), await client.node(node_id)
    name = node.spec.name or node.description.hostname or node.id
    latest = {(t.service_id, t.slot): t for t in sorted(listing.tasks, key=lambda t: t.created_at) if t.node_id}

    def was_on_node(task: Task) -> bool:
        previous = latest.get((task.service_id, task.slot))
        if previous:
            return previous.node_id == node_id
        reason = known_reason(task.status.reason)
        return reason.code == ReasonCode.DATA_NODE and reason.args["node"] == name

    waiting = [t for t in listing.tasks if t.is_live and not t.node_id and was_on_node(t)]
    if not waiting:
        return None
    stranded = [task for task in waiting if not waits_for_volume_operation(task)]
    if not stranded:
        # Until the operation ends, the node may have the only copy of the data.
        for line in _reason_lines(listing, waiting):
            report(line)
        error = FailedPrecondition(
            f"the volumes of task {task_name(waiting[0], listing)} have not left node {name} yet",
            remedy="Keep the node running, and repeat this command to wait longer.",
        )
        return RemainingWork(len(waiting), MOVE_SECONDS_MAX, error)
    volumes = [volume for task in stranded for volume in _local_volumes(task, listing)[:1]]
    if volumes:
        commands = ", ".join(f"`pyswarm volume move {volume} --to NODE`" for volume in dict.fromkeys(volumes))
        remedy = f"Move the volumes, and their tasks will follow: {commands}. The node stays drained."
    else:
        remedy = f"Run `pyswarm why {stranded[0].id[:12]}` for details. The node stays drained."
    others = f" (and {len(stranded) - 1} more)" if stranded[1:] else ""
    reason = stranded[0].status.err or wait_reason(stranded[0])
    error = FailedPrecondition(
        f"task {task_name(stranded[0], listing)}{others} of node {name} has nowhere to run: {reason}", remedy=remedy
    )
    return RemainingWork(len(waiting), PLACEMENT_SECONDS, error)


def _volumes_left(moves: VolumeMoves, node_id: str) -> RemainingWork | None:
    left = [report for report in moves.volumes if report.volume.node_id == node_id]
    if not left:
        return None
    error = FailedPrecondition(
        f"cluster volumes are still on node {left[0].node}: {', '.join(report.volume.name for report in left)}",
        remedy=f"`pyswarm volume move {left[0].volume.name}` moves one, or says why it cannot. The node stays drained.",
    )
    return RemainingWork(len(left), PLACEMENT_SECONDS, error)


def _local_volumes(task: Task, listing: TaskList) -> list[str]:
    revision = listing.revisions.get(task.revision_id)
    if revision is None:
        return []
    mounts = filter(is_node_local_volume, mounts_of(revision.task_template))
    return [expand_placeholders(mount.source, slot_values(revision.service_name, task.slot)) for mount in mounts]


def _active_tasks(listing: TaskList) -> list[Task]:
    return [t for t in listing.tasks if TaskState.ASSIGNED <= t.state <= TaskState.RUNNING]


async def _slots_of(client: ControlClient, listing: TaskList, active: Sequence[Task]) -> TaskList:
    """List the tasks in the slots of `active`, which are in `listing`."""
    if not active:
        return replace(listing, tasks=())
    try:
        listing = await client.tasks(service_ids=sorted({t.service_id for t in active}))
    except NotFound:  # a service was removed, and its tasks are still stopping
        listing = await client.tasks()
    slots = {(t.service_id, t.slot) for t in active}
    return replace(listing, tasks=tuple(t for t in listing.tasks if (t.service_id, t.slot) in slots))


def _rejected_replacement(slots: TaskList, *, since: float) -> Task | None:
    """Return a slot's latest task if it was rejected, as for a missing image. A node's fault is retried at once."""
    latest = {(t.service_id, t.slot): t for t in sorted(slots.tasks, key=lambda t: t.created_at) if t.slot}
    rejected = (t for t in latest.values() if t.state is TaskState.REJECTED and not t.status.node_condition)
    return next((task for task in rejected if task.created_at >= since), None)


def _reason_lines(listing: TaskList, tasks: Sequence[Task]) -> list[str]:
    """Return the errors of tasks that have not ended, and the long waits that their nodes have reported."""
    return [
        f"{task_name(task, listing)}: {reason}"
        for task in tasks
        if not task.state.is_terminal and (reason := task.status.err or reported_wait(task))
    ]
