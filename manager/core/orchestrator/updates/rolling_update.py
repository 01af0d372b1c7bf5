"""Decide the next step of a rolling update or rollback (pure).

The progress of each slot's new task comes from `progress.py`, which uses only stored state. So a new leader
continues a half-done update without creating anything twice (swarm-pitfalls.md, 34). Slots are taken in the order given
(ascending; descending for stable slots), those that do not run first. At most `parallelism` of them lack a settled new
task at any time, and stop-first never leaves fewer than replicas - parallelism running, not counting broken or given-up
slots. Canary steps limit how many are taken before those of the previous step are proven.
"""

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.tasks.renewal import was_only_renewed
from pyswarm.common.rules.tasks.served_ports import UNFINISHED_UPDATES
from pyswarm.common.rules.tasks.slot_health import PAUSED_UPDATES
from pyswarm.common.rules.tasks.slot_history import SlotKey
from pyswarm.common.rules.tasks.task_ends import was_evicted
from pyswarm.common.rules.tasks.task_waits import current_update_config, is_retrying
from pyswarm.common.specs.storage.image_mounts import merges_of
from pyswarm.manager.core.allocator.network_usage import networks_of
from pyswarm.manager.core.allocator.ports import allocate_ports
from pyswarm.manager.core.allocator.virtual_ips import allocate_virtual_ips
from pyswarm.manager.core.hooks import Hooks, checked
from pyswarm.manager.core.orchestrator.moves.placement_violations import how_to_enforce, placement_violations
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.orchestrator.updates.outdated import Outdated, updates_start_first
from pyswarm.manager.core.orchestrator.updates.port_privacy import privacy_changes
from pyswarm.manager.core.orchestrator.updates.progress import (
    UpdateProgress,
    allowed_by_canary,
    progress_of,
)
from pyswarm.manager.core.orchestrator.updates.retry import (
    awaits_restart,
    is_proven,
    last_failed_attempt,
    restarts_beside_old_task,
    retry_reason,
)
from pyswarm.manager.core.orchestrator.updates.working_version import proven_at
from pyswarm.manager.core.references.networks import restore_removed_networks, with_networks
from pyswarm.manager.core.references.payloads import with_references
from pyswarm.manager.core.references.proxy_network import as_requested, prepare_proxy_network
from pyswarm.manager.core.tasks.keeps import with_keeps
from pyswarm.manager.core.tasks.replica_count import scale_changes, with_current_count
from pyswarm.manager.core.volumes.kept_options import check_keeps_options
from pyswarm.manager.store.changes import Change, Create, Expect, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import Revision, Service, UpdateStatus, revision_id
from pyswarm.proto.model.reasons import ReasonCode, StateReason, Why
from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.proto.model.states import FailureAction, UpdateState


class UpdateStep(Struct, frozen=True):
    """`service` is the record to store, and `replace` lists the slots whose live tasks must be replaced now."""

    service: Service
    replace: tuple[Slot, ...] = ()
    extra: tuple[Change, ...] = ()
    recheck_times: tuple[float, ...] = ()
    why: str = ""


def decide_update(
    snapshot: Snapshot,
    service: Service,
    slots: Mapping[SlotKey, Slot],
    *,
    now: float,
    hooks: Sequence[Hooks],
    was_adopted: bool = False,
    are_members: bool = False,
    member_failure: str = "",
) -> UpdateStep:
    """Return the next step; an empty one when every slot is up to date or the update is paused.

    `was_adopted` is true if pending tasks have just adopted the current version in place (pending_revision.py).
    `are_members` says that the slots belong to a member group, and `member_failure` how the update of another of its
    services has failed (members.py). This update then fails too, before it reaches further slots.
    """
    state = service.update_status.state
    if state in PAUSED_UPDATES:
        return _while_paused(service, slots, now)

    config = current_update_config(service)
    is_outdated = Outdated(snapshot, service)
    dirty = _dirty_slots(service, slots, config, is_outdated, now)
    if not dirty and not state.is_in_progress:
        return _without_replacements(snapshot, service, slots, now, was_adopted=was_adopted)

    progress = progress_of(service, slots, dirty, config, now=now)
    if progress.broken and _exceeds_failure_ratio(progress, config):
        first = progress.broken[0]
        text = f"{len(progress.broken)} of the update's tasks failed; task {first.task_id}: {first.cause}"
        return _on_failure(snapshot, service, config, text, now, hooks)
    if member_failure and _has_outdated_tasks(slots, is_outdated):
        return _on_failure(snapshot, service, config, member_failure, now, hooks)

    service = _with_retry_reason(service, progress, config)
    if dirty:
        return _advance(snapshot, service, slots, dirty, config, progress, now, are_members=are_members)
    if _has_lost_all_nodes(service, slots):
        return UpdateStep(service)
    return _finish(service, progress, now)


def without_spent_fallback(snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot]) -> Service:
    """Forget the working version once the update is over. Tolerated failures may leave old tasks that still need it."""
    if not service.fallback_version or service.update_status.state in UNFINISHED_UPDATES:
        return service
    if _has_outdated_tasks(slots, Outdated(snapshot, service)) or _is_about_to_begin(service, slots):
        return service
    return replace(service, working_version=0, removed_slots={})


def _dirty_slots(
    service: Service, slots: Mapping[SlotKey, Slot], config: UpdateConfig, is_outdated: Outdated, now: float
) -> list[Slot]:
    """Return the slots to which the update has yet to give a new task."""
    dirty = [slot for slot in slots.values() if _needs_new_task(service, slot, is_outdated)]
    if config.failure_action is FailureAction.RETRY:
        return [slot for slot in dirty if not _is_left_to_restart_policy(service, slot, now)]
    return dirty


def _has_outdated_tasks(slots: Mapping[SlotKey, Slot], is_outdated: Outdated) -> bool:
    return any(is_outdated(task) for slot in slots.values() for task in slot.live)


def _without_replacements(
    snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot], now: float, *, was_adopted: bool
) -> UpdateStep:
    """Return the step when no update is in progress and no slot needs a new task. The spec may still be new."""
    if service.update_status.state is not UpdateState.UNSET:
        return UpdateStep(service)  # the last update is over

    if was_adopted or _has_older_tasks(service, slots):
        why: Why = "no task had to be replaced"
        if violations := placement_violations(snapshot, service):
            why = ReasonCode.TASKS_VIOLATE_SPEC.of(violations="; ".join((*violations, how_to_enforce(service))))
        completed = _with_status(service, UpdateState.COMPLETED, now, why)
        return UpdateStep(completed, why="every task fits the new spec")

    if _is_about_to_begin(service, slots) and service.hold is None:
        # The slots were stopped or had just crashed, and so got the new version at once. It is monitored all the same.
        return UpdateStep(_mark_started(service, now))
    return UpdateStep(service)


def _is_about_to_begin(service: Service, slots: Mapping[SlotKey, Slot]) -> bool:
    return bool(service.fallback_version and slots) and service.update_status.state is UpdateState.UNSET


def _has_lost_all_nodes(service: Service, slots: Mapping[SlotKey, Slot]) -> bool:
    """The update of a global service completes without the nodes that are down, but one node has to prove it."""
    if not (service.spec.mode.is_per_node and service.fallback_version and slots):
        return False
    return all(not slot.live and was_evicted(slot.newest) for slot in slots.values())


def _while_paused(service: Service, slots: Mapping[SlotKey, Slot], now: float) -> UpdateStep:
    """An update may pause at its last slot, which then recovers. New tasks must not get the old version for ever.

    A restart or recreation is then complete, since it leaves the user nothing to decide.
    """
    is_renewal = service.update_status.state is UpdateState.PAUSED and was_only_renewed(service)
    due_at = proven_at(service, slots) if service.fallback_version or is_renewal else None
    if due_at is None:
        return UpdateStep(service)
    if due_at > now:
        return UpdateStep(service, recheck_times=(due_at,))
    if is_renewal:
        completed = ReasonCode.UPDATE_PHASE.of(kind="update", phase="completed")
        return UpdateStep(_with_status(service, UpdateState.COMPLETED, now, completed), why="every slot has recovered")
    return UpdateStep(replace(service, working_version=service.spec_version), why="every slot runs the new spec")


def _is_left_to_restart_policy(service: Service, slot: Slot, now: float) -> bool:
    """Whether a slot with only its old task keeps its place in the update, instead of being taken again at once."""
    if not restarts_beside_old_task(service, slot):
        return False
    return awaits_restart(service, slot) or last_failed_attempt(service, slot, now=now) is not None


def _with_retry_reason(service: Service, progress: UpdateProgress, config: UpdateConfig) -> Service:
    status = service.update_status
    if progress.retried:
        reason = retry_reason(progress.retried, config.monitor_seconds)
    elif is_retrying(service):
        reason = in_progress(status.state)
    else:
        return service
    return replace(service, update_status=with_reason(status, reason))


def in_progress(state: UpdateState) -> StateReason:
    kind = "rollback" if state is UpdateState.ROLLBACK_STARTED else "update"
    return ReasonCode.UPDATE_PHASE.of(kind=kind, phase="in progress")


def with_reason(status: UpdateStatus, why: Why) -> UpdateStatus:
    """Return the status with a new message and reason. The reconciler drops a reason that cannot be stored yet."""
    return replace(status, message=str(why), reason=why if isinstance(why, StateReason) else None)


def _exceeds_failure_ratio(progress: UpdateProgress, config: UpdateConfig) -> bool:
    """Failures count against the slots that the update touches, not against all (swarm-pitfalls.md, 32).

    With canary steps they count against the slots taken so far: a failed canary is one failure out of one. An update
    with the failure action `continue` tolerates all failures.
    """
    if config.failure_action is FailureAction.CONTINUE:
        return False
    total = progress.attempted if config.canary else progress.touched
    return len(progress.broken) / max(1, total) > config.max_failure_ratio


def _needs_new_task(service: Service, slot: Slot, is_outdated: Outdated) -> bool:
    """Whether a slot holds outdated tasks only: no new one yet, and none that a rollback may simply keep.

    A numbered slot without a live task was given up by the restart policy, and a new spec gets a new attempt. The
    empty slot of a global service is filled by reconcile.py when its node is eligible.
    """
    if not slot.live:
        return isinstance(slot.key, int) and slot.newest.spec_version < service.spec_version
    return all(is_outdated(task) for task in slot.live)


def _has_older_tasks(service: Service, slots: Mapping[SlotKey, Slot]) -> bool:
    """Whether tasks of an earlier spec version are live. If so, the status must say that they need no replacing."""
    return service.spec_version > 1 and any(
        t.spec_version < service.spec_version for slot in slots.values() for t in slot.live
    )


def _index_text(snapshot: Snapshot, service: Service) -> str:
    """Return " (index N)" for the Raft index at which the service got its current spec."""
    revision = snapshot.revision(revision_id(service.id, service.spec_version))
    return "" if revision is None else f" (index {revision.version})"


def _advance(
    snapshot: Snapshot,
    service: Service,
    slots: Mapping[SlotKey, Slot],
    dirty: Sequence[Slot],
    config: UpdateConfig,
    progress: UpdateProgress,
    now: float,
    *,
    are_members: bool,
) -> UpdateStep:
    """Take as many dirty slots as the parallelism and the canary steps allow."""
    parallelism = config.parallelism or len(slots)
    slots_max = min(parallelism - progress.unsettled, allowed_by_canary(progress, config) - progress.taken)
    stops_left = parallelism - _disrupted_slot_count(service, slots, progress)

    # The members of a quorum become ready only together, so one corrected member alone would wait forever.
    chosen: list[Slot] = []
    if not config.canary:
        if service.spec.stable_slots and not any(slot.is_running for slot in slots.values()):
            slots_max = len(dirty)
        if are_members:
            chosen = [slot for slot in dirty if not slot.is_ready]
            dirty = [slot for slot in dirty if slot.is_ready]

    for slot in _least_disruptive_first(service, dirty, config, now):
        if len(chosen) >= slots_max:
            break
        stops_running_task = slot.is_running and not updates_start_first(snapshot, service, slot)
        if stops_running_task:
            if stops_left <= 0:
                break
            stops_left -= 1
        chosen.append(slot)

    return UpdateStep(
        service if service.update_status.started_at else _mark_started(service, now),
        replace=tuple(chosen),
        recheck_times=progress.recheck_times,
        why=f"updating to spec version {service.spec_version}{_index_text(snapshot, service)}" if chosen else "",
    )


def _disrupted_slot_count(service: Service, slots: Mapping[SlotKey, Slot], progress: UpdateProgress) -> int:
    """Count the slots that do not run, apart from those for which the update does not wait."""
    running = sum(slot.is_running for slot in slots.values())
    skipped = sum(_is_skipped(service, slot) for slot in slots.values()) if service.spec.mode.is_per_node else 0
    return len(slots) - running - skipped - progress.idle


def _least_disruptive_first(service: Service, dirty: Sequence[Slot], config: UpdateConfig, now: float) -> list[Slot]:
    """Sort the dirty slots. Those of equal rank keep their order, so the last sort has the most weight."""
    if config.failure_action is FailureAction.RETRY:
        # The slots that an earlier update was retrying come first, even if their task runs at this moment.
        dirty = sorted(dirty, key=lambda slot: is_proven(slot, config.monitor_seconds, now=now))

    # Slots that are not running come first, because replacing them disrupts nothing.
    is_stable = bool(service.spec.stable_slots)
    return sorted(dirty, key=lambda slot: (slot.is_running, is_stable and slot.is_ready))


def _is_skipped(service: Service, slot: Slot) -> bool:
    """Whether a global service's slot was empty before the update reached it, for example because its node is down.

    As in SwarmKit, it does not count against the parallelism. The node gets the new spec when it is eligible again.
    """
    return not slot.live and all(task.spec_version != service.spec_version for task in slot.tasks)


def _mark_started(service: Service, now: float) -> Service:
    """Return the service with its update, or its requested rollback, marked as started now."""
    is_rollback = service.update_status.state is UpdateState.ROLLBACK_STARTED
    state = UpdateState.ROLLBACK_STARTED if is_rollback else UpdateState.UPDATING
    return _with_status(service, state, now, in_progress(state))


def _finish(service: Service, progress: UpdateProgress, now: float) -> UpdateStep:
    """Every slot has a new task: the update is complete once all have run for the monitoring time."""
    if not progress.is_over:
        return UpdateStep(service, recheck_times=progress.recheck_times)
    rolled_back = service.update_status.state is UpdateState.ROLLBACK_STARTED
    state = UpdateState.ROLLBACK_COMPLETED if rolled_back else UpdateState.COMPLETED
    why: Why = ReasonCode.UPDATE_PHASE.of(kind="rollback" if rolled_back else "update", phase="completed")
    if progress.broken:
        why = f"{why}; {len(progress.broken)} of {progress.touched} tasks failed, which is tolerated"
    return UpdateStep(_with_status(service, state, now, why), why="every slot has the new spec")


def _on_failure(
    snapshot: Snapshot,
    service: Service,
    config: UpdateConfig,
    text: str,
    now: float,
    hooks: Sequence[Hooks],
) -> UpdateStep:
    rolls_back = service.update_status.state is UpdateState.ROLLBACK_STARTED
    # After a restart or recreation, nobody expects an earlier version.
    has_other_version = service.previous_spec is not None and not was_only_renewed(service)
    should_roll_back = config.failure_action is FailureAction.ROLLBACK and not rolls_back and has_other_version
    if should_roll_back and service.has_previous_ended:
        text = f"{text}; it is not rolled back, because the previous version had ended and would run again"
    elif should_roll_back:
        try:
            return start_rollback(snapshot, service, now=now, why=text, hooks=hooks)
        except SwarmError as error:
            text = f"{text}; it cannot be rolled back: {error.message}"
    # A failing rollback pauses and stays paused (swarm-pitfalls.md, 33).
    state = UpdateState.ROLLBACK_PAUSED if rolls_back else UpdateState.PAUSED
    return UpdateStep(_with_status(service, state, now, text), why=text)


def start_rollback(snapshot: Snapshot, service: Service, *, now: float, why: str, hooks: Sequence[Hooks]) -> UpdateStep:
    """Return the service with its previous spec as a new revision; automatic rollback happens once.

    Raises if the service's previous ports, routes, secrets, configs or networks are taken or gone, or if its
    volumes have got options.
    """
    assert service.previous_spec is not None
    check_keeps_options(snapshot, service, service.previous_spec)
    requested = as_requested(service.previous_spec)
    for each in hooks:
        requested = each.revert_service(snapshot, service, requested) if each.revert_service else requested

    view, restored = restore_removed_networks(snapshot, service, service.previous_spec)
    spec = with_networks(view, with_references(snapshot, requested), is_rollback=True)
    view, proxy_network = prepare_proxy_network(snapshot, (spec,))
    rolled_back = replace(
        service,
        spec=with_current_count(snapshot, service, spec),
        previous_spec=None,
        is_update_repeated=False,
        ports=allocate_ports(snapshot, spec, service),
        virtual_addresses=allocate_virtual_ips(view, spec, service),
        spec_version=service.spec_version + 1,
        working_version=service.fallback_version or service.spec_version + 1,
        update_status=UpdateStatus(UpdateState.ROLLBACK_STARTED, started_at=now, message=why),
    )
    rolled_back = with_keeps(rolled_back)

    expected = [Expect("network", network.id, network.version) for network in networks_of(snapshot, spec.task_template)]
    _, *others = checked(hooks, snapshot, (Update(rolled_back), *restored, *proxy_network))
    extra = (Create(revision_for(snapshot, rolled_back)), *scale_changes(snapshot, rolled_back), *others, *expected)
    extra += tuple(privacy_changes(snapshot, rolled_back, stored=service))
    return UpdateStep(rolled_back, extra=extra, why=f"rolling back: {why}")


def revision_for(snapshot: Snapshot, service: Service) -> Revision:
    """Return the revision that the tasks of the service's new spec version refer to."""
    previous = snapshot.revision(revision_id(service.id, service.spec_version - 1))
    merges = merges_of(service.spec.task_template)
    merge_images_since = 0.0
    if previous is not None and merges and merges == merges_of(previous.task_template):
        merge_images_since = previous.merge_images_since or previous.created_at

    return Revision(
        id=revision_id(service.id, service.spec_version),
        service_id=service.id,
        spec_version=service.spec_version,
        task_template=service.spec.task_template,
        ports=service.ports,
        service_name=service.spec.name,
        merge_images_since=merge_images_since,
    )


def _with_status(service: Service, state: UpdateState, now: float, why: Why) -> Service:
    status = service.update_status
    is_end = state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    updated = UpdateStatus(state, started_at=status.started_at or now, completed_at=now if is_end else 0.0)
    working_version = service.working_version or service.spec_version
    return replace(service, update_status=with_reason(updated, why), working_version=working_version)
