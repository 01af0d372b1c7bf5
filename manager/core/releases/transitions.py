"""The writes that take a release from one phase to the next (pure). rollout.py chooses among them.

Each returns the stack's new record. `Stack.rollout` is the release that they concern, unless they say otherwise.
"""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from pyswarm.common.rules.convergence.service_state import ServiceState
from pyswarm.common.rules.releases import describe_hand_changes
from pyswarm.common.specs.start_dependencies import awaited_steps, past_steps
from pyswarm.common.specs.storage.image_mounts import first_merges
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.operations.registry_logins import with_service_logins
from pyswarm.manager.core.operations.renewals import restarted
from pyswarm.manager.core.operations.services import changed_service
from pyswarm.manager.core.operations.stack_payloads import PayloadStep, replaced_ids
from pyswarm.manager.core.operations.stacks import StackChange, StackDecision, StackEdit, plan_edit
from pyswarm.manager.core.releases.baseline import (
    is_rolled_back,
    is_running,
    restored_spec,
    with_former_state,
    without_skipped_steps,
)
from pyswarm.manager.core.releases.checks import check_of, rollback_failure, states_of
from pyswarm.manager.core.releases.deployed_specs import deployed_spec
from pyswarm.manager.core.releases.folders import (
    FolderAnswers,
    FolderRequest,
    order_requests,
    repair_folders,
    undo_requests,
)
from pyswarm.manager.core.releases.hand_changes import overwritten_changes
from pyswarm.manager.core.releases.history import status_of, with_replaced_payloads, with_status
from pyswarm.manager.core.releases.restore_points import plan_point, running_release, with_point
from pyswarm.manager.core.releases.stages import stages_of
from pyswarm.manager.store.changes import Change, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.releases import (
    Baseline,
    DataWork,
    Phase,
    Release,
    ReleaseFailure,
    ReleasePolicy,
    Rollout,
    ServiceCheck,
    Stack,
)


class Context:
    """What the decisions of one step read."""

    def __init__(self, snapshot: Snapshot, *, now: float, new_id: NewId, hooks: Sequence[Hooks]) -> None:
        self.snapshot = snapshot
        self.now = now
        self.new_id = new_id
        self.hooks = hooks
        self._states: dict[str, dict[str, ServiceState]] = {}

    def states(self, stack: str) -> dict[str, ServiceState]:
        """Return the state of each of a stack's services, by name."""
        if stack not in self._states:
            self._states[stack] = states_of(self.snapshot, stack, self.now)
        return self._states[stack]


def edit_of(snapshot: Snapshot, rollout: Rollout, release: Release, names: Collection[str]) -> StackEdit:
    """Return the edit that applies some services of a release."""
    applied = set(names).difference(rollout.kept)
    specs = [spec for spec in release.services if spec.name in applied]
    if rollout.is_rollback:
        skipped = {spec.name for spec in release.services}.difference(rollout.services)
        specs = without_skipped_steps(snapshot, [restored_spec(snapshot, s, is_undo=False) for s in specs], skipped)
        if rollout.data.restored is not None:
            specs = [past_steps(spec, release.services, skipped) for spec in specs]

    kept = [service for name in rollout.kept if name in names and (service := snapshot.service_by_name(name))]
    networks = set(rollout.networks)
    return StackEdit(
        name=release.stack,
        services=[*specs, *(deployed_spec(snapshot, service) for service in kept)],
        networks=[spec for spec in release.networks if spec.name in networks],
        removed=rollout.removed,
        removed_networks=rollout.removed_networks,
        recreated=frozenset(rollout.recreated),
        restarted=frozenset(rollout.restarted),
        started=frozenset(rollout.data.stopped),
        is_deploy=not rollout.is_rollback,
        hand_changes={service.spec.name: service.hand_changes for service in kept},
    )


def running_step(snapshot: Snapshot, stack: Stack, changes: Sequence[StackChange]) -> str:
    """Return a running one-time step that a release with these changes must wait for, or "".

    That is one which other services wait for, or a job of the unfinished release that the new one would replace.
    """
    services = snapshot.services_of_stack(stack.id)
    steps = set(awaited_steps([service.spec for service in services]))
    if stack.rollout is not None:
        steps |= _changed_names(changes).intersection(stack.rollout.steps)
    return next((s.spec.name for s in services if s.spec.name in steps and is_running(snapshot, s)), "")


def interrupted_step(snapshot: Snapshot, stack: Stack, changes: Sequence[StackChange]) -> str:
    """Return a running step that a stage with these changes would replace, or "".

    A superseded release may have written one that had yet to start when the present release began.
    """
    assert stack.baseline is not None
    steps = _changed_names(changes).intersection(former.name for former in stack.baseline.services if former.is_step)
    return next((name for name in sorted(steps) if is_running(snapshot, snapshot.service_by_name(name))), "")


def wait_for_step(stack: Stack, number: int, step: str) -> Stack:
    note = f"for the one-time step {step} (if that hangs, end it with `pyswarm service rm {step}`)"
    return with_status(stack, number, phase=Phase.WAITING.value, note=note)


def begin(context: Context, stack: Stack, release: Release, changes: Sequence[StackChange]) -> Stack:
    """Make the waiting release the one under way, without applying anything. `changes` are those of all of it."""
    rollout, states = stack.waiting, context.states(stack.id)
    assert rollout is not None
    baseline, working = next_baseline(stack, states), _working_services(stack, states)
    point = plan_point(context.snapshot, release, rollout)
    if rollout.data.restored is not None:  # if it fails, no older service may return without its data
        baseline, rollout = (
            Baseline(number=running_release(stack)),
            replace(rollout, data=replace(rollout.data, since=context.now)),
        )
    if stack.rollout is not None:
        stack = supersede(stack, stack.rollout.number, by=rollout.number, now=context.now)

    specs = edit_of(context.snapshot, rollout, release, rollout.services).services
    completed = {name for name, state in states.items() if state.has_completed}
    steps = awaited_steps(release.services) | completed
    changed = _changed_names(changes)

    if rollout.options.policy == ReleasePolicy.UNDO:
        unfinished = {name for name, state in states.items() if not state.is_settled}
        pulling = rollout.options.pulling_services
        stages = stages_of(specs, steps=steps, changed=changed, unfinished=unfinished, existing=states, pulling=pulling)
    elif rollout.options.policy == ReleasePolicy.FOREGROUND:
        stages = stages_of(specs, steps=(), changed=changed, unfinished=(), existing=states)
    else:
        stages = (rollout.services,)

    rollout = replace(
        rollout,
        stages=stages,
        working=working,
        steps=tuple(
            sorted(steps | unscheduled_jobs(release) | {n for n, state in states.items() if state.has_given_up})
        ),
        changed_nothing=rollout.options.policy == ReleasePolicy.PAUSE and not changed and not rollout.data.step,
    )
    stack = replace(stack, rollout=rollout, waiting=None, baseline=baseline, current=rollout.number)
    if point is not None:
        stack = with_point(stack, replace(point, id=context.new_id()), now=context.now)
    return with_status(stack, rollout.number, phase=Phase.APPLYING.value, stage_count=len(stages), note="")


def next_baseline(stack: Stack, states: dict[str, ServiceState]) -> Baseline:
    """A new release continues the undo log of one that is unfinished, or has failed in the middle of an update."""
    baseline = stack.baseline
    if baseline is not None and not baseline.was_empty and not _has_rolled_back(stack):
        is_mid_update = any(f.name in states and states[f.name].has_unfinished_update for f in baseline.services)
        if stack.rollout is not None or is_mid_update:
            return baseline
    unverified = _rollout(stack).checks if _has_rolled_back(stack) else ()
    return Baseline(number=stack.current, was_empty=not states, unverified=unverified)


def supersede(stack: Stack, number: int, *, by: int, now: float) -> Stack:
    """A release that was being undone keeps its failure."""
    note = f"Release {by} has taken its place."
    return with_status(stack, number, phase=Phase.SUPERSEDED.value, finished_at=now, note=note)


def unscheduled_jobs(release: Release) -> set[str]:
    return {spec.name for spec in release.services if spec.mode.is_job and spec.schedule is None}


def requests_before_stage(snapshot: Snapshot, stack: Stack, release: Release) -> list[FolderRequest]:
    rollout = _rollout(stack)
    if not (rollout.is_rollback or rollout.options.stale_volumes):
        return []
    edit = edit_of(snapshot, rollout, release, rollout.stages[status_of(stack, rollout.number).stage])
    if rollout.is_rollback:
        return undo_requests(_undone_first_merges(snapshot, edit, skipped=rollout.steps))
    return order_requests(edit.services, rollout.options.stale_volumes)


def apply_stage(
    context: Context,
    stack: Stack,
    release: Release,
    payloads: Sequence[PayloadStep] = (),
    *,
    whole: StackDecision | None = None,
) -> tuple[Stack, Plan, Sequence[StackChange]]:
    """Write the services of the next stage, and note what to wait for. Raises SwarmError.

    A caller that has just planned the `whole` release saves the planning of its only stage.
    """
    snapshot, rollout = context.snapshot, _rollout(stack)
    status = status_of(stack, rollout.number)
    names, is_last = rollout.stages[status.stage], status.stage + 1 == len(rollout.stages)

    if whole is not None and len(rollout.stages) == 1:
        plan, changes = whole
    else:
        edit = replace(edit_of(snapshot, rollout, release, names), payloads=payloads)
        plan, changes = plan_edit(snapshot, edit, new_id=context.new_id, hooks=context.hooks)
    plan = with_service_logins(snapshot, plan, names, rollout.logins, now=context.now)

    stack = _with_failure_of_rollback(snapshot, stack)
    assert stack.baseline is not None
    checks = _checks_of_stage(context, rollout, release, changes, is_last=is_last)
    stack = replace(
        stack,
        rollout=replace(rollout, checks=checks),
        baseline=with_former_state(snapshot, stack.baseline, rollout, changes),
    )
    stack = with_status(
        stack,
        rollout.number,
        phase=Phase.VERIFYING.value if is_last else Phase.APPLYING.value,
        stage=status.stage + 1,
        note="",
    )
    return _with_overwritten_changes(snapshot, stack, plan), plan, changes


def retry_crash_loops(context: Context, stack: Stack, looping: Sequence[ServiceCheck]) -> tuple[Stack, list[Change]]:
    """End the restart delays of crash loops, which the release may have cured. Only later crashes count."""
    rollout, states = _rollout(stack), context.states(stack.id)
    names = {check.name for check in looping}
    services = [service for service in context.snapshot.services_of_stack(stack.id) if service.spec.name in names]

    renewed = {
        c.name: replace(_thorough_check(context, stack.id, c.name), must_complete=c.must_complete) for c in looping
    }
    checks = tuple(renewed.get(check.name, check) for check in rollout.checks)
    changes = _restarts(context.snapshot, [service for service in services if states[service.spec.name].is_backing_off])
    return replace(stack, rollout=replace(rollout, checks=checks)), changes


def with_final_checks(context: Context, stack: Stack) -> Stack | None:
    """Add checks of the services that the release has not waited for, and that are not up. None if there are none."""
    rollout = _rollout(stack)
    if rollout.has_final_checks or rollout.options.policy != ReleasePolicy.UNDO:
        return None
    states = context.states(stack.id)
    unchecked = {*rollout.services, *rollout.options.watched_services} - {check.name for check in rollout.checks}
    names = [name for name in sorted(unchecked & states.keys()) if not states[name].is_settled]
    if not names:
        return None
    checks = (*rollout.checks, *(_thorough_check(context, stack.id, name) for name in names))
    return replace(stack, rollout=replace(rollout, checks=checks, has_final_checks=True))


def begin_undo(
    context: Context, stack: Stack, edit: StackEdit, failure: ReleaseFailure, stopped_steps: Collection[str]
) -> tuple[Stack, list[Change]]:
    """Write the undo. Those of `stopped_steps` that are steps and still run or retry are stopped. Raises SwarmError."""
    snapshot, rollout, states = context.snapshot, _rollout(stack), context.states(stack.id)
    assert stack.baseline is not None
    plan, changes = plan_edit(snapshot, edit, new_id=context.new_id, hooks=context.hooks)

    steps = {former.name for former in stack.baseline.services if former.is_step}
    stops = stop_steps(snapshot, stack.id, steps.intersection(stopped_steps).difference(edit.removed))

    # The managers may have rolled a service back already, so one that the undo leaves unchanged is checked too.
    was_broken = {f.name for f in stack.baseline.services if f.spec is not None and not f.was_working}
    checks = [
        check_of(snapshot, change.id, change.name, states.get(change.name), context.now)
        for change in changes
        if change.kind == "service" and change.action != "removed" and change.name not in was_broken
        if change.action != "unchanged" or not states[change.name].is_settled
    ]
    checks += _unverified_checks(snapshot, stack.baseline)
    rollout = replace(
        rollout,
        aborted_by="",
        data=DataWork(),
        checks=tuple(checks),
        has_final_checks=False,
        changed_nothing=False,
        first_merges=tuple(sorted(_undone_first_merges(snapshot, edit, skipped=steps, baseline=stack.baseline))),
    )
    replaced = replaced_ids(edit.payloads)
    waiting = None if stack.waiting is None else replace(stack.waiting, undone_payloads=replaced)
    stack = replace(stack, rollout=rollout, waiting=waiting, current=stack.baseline.number)

    stack = with_status(stack, rollout.number, phase=Phase.UNDOING.value, failure=failure)
    stack = _with_overwritten_changes(snapshot, stack, plan)
    return with_replaced_payloads(stack, replaced), [*plan.changes, *stops]


def stop_steps(snapshot: Snapshot, stack: str, steps: Collection[str]) -> list[Change]:
    """Stop those that still run or retry."""
    return [
        Update(replace(service, is_stopped=True))
        for service in snapshot.services_of_stack(stack)
        if service.spec.name in steps and any(task.is_live for task in snapshot.tasks_of_service(service.id))
    ]


def restart_for_files(context: Context, stack: Stack, services: Sequence[Service]) -> tuple[Stack, list[Change]]:
    checks = tuple(_thorough_check(context, stack.id, service.spec.name) for service in services)
    rollout = replace(_rollout(stack), checks=checks, has_final_checks=True)
    return replace(stack, rollout=rollout), _restarts(context.snapshot, services)


def restore_first_merges(
    snapshot: Snapshot, release: Release, answers: FolderAnswers
) -> tuple[list[FolderRequest], list[Change]]:
    """Complete the managers' rollbacks of a release that is not undone: take back the files that only it has brought.

    Return the requests to the nodes, and the restarts to write once all are answered.
    """
    services = [service for service in snapshot.services_of_stack(release.stack) if not service.spec.mode.is_job]
    rolled_back = [service for service in services if is_rolled_back(service)]
    names = {service.spec.name for service in rolled_back}
    folders = first_merges(old=[s.spec for s in services], new=[s for s in release.services if s.name in names])
    if not folders:
        return [], []
    requests, stale = repair_folders(snapshot, rolled_back, folders, answers)
    return requests, _restarts(snapshot, stale)


def finish(context: Context, stack: Stack, phase: Phase, **fields: object) -> Stack:
    """`fields` are those of the release's status. Only a deploy that has failed as it stands keeps the undo log."""
    number = _rollout(stack).number
    has_failed_as_it_stands = phase is Phase.FAILED and status_of(stack, number).phase != Phase.UNDOING
    keeps_baseline = has_failed_as_it_stands and not _has_rolled_back(stack)
    if status_of(stack, number).phase == Phase.WAITING:
        stack = with_status(stack, number, note="")
    completed = tuple(sorted(name for name, state in context.states(stack.id).items() if state.has_completed))
    stack = replace(stack, rollout=None, baseline=stack.baseline if keeps_baseline else None)
    return with_status(
        stack, number, phase=phase.value, finished_at=context.now, completed_services=completed, **fields
    )


def fail_superseded_rollback(stack: Stack, failure: ReleaseFailure) -> Stack:
    """Give its verdict to the rollback that an undo would return to, if it has none yet."""
    baseline = stack.baseline
    if baseline is None or not baseline.unverified or status_of(stack, baseline.number).phase != Phase.SUPERSEDED:
        return stack
    return with_status(stack, baseline.number, phase=Phase.FAILED.value, failure=failure)


def _with_failure_of_rollback(snapshot: Snapshot, stack: Stack) -> Stack:
    """Note that the managers have taken back a part of a superseded rollback, before a stage overwrites the sign."""
    assert stack.baseline is not None
    for check in _unverified_checks(snapshot, stack.baseline):
        if (failure := rollback_failure(snapshot, check)) is not None:
            return fail_superseded_rollback(stack, failure)
    return stack


def _unverified_checks(snapshot: Snapshot, baseline: Baseline) -> list[ServiceCheck]:
    """Return the checks of the services that are still as a superseded rollback has left them."""
    written = {former.name for former in baseline.services}
    return [c for c in baseline.unverified if c.name not in written and snapshot.service(c.service_id) is not None]


def _with_overwritten_changes(snapshot: Snapshot, stack: Stack, plan: Plan) -> Stack:
    """Nobody has agreed to lose those that were made after the submission, so they are also warnings."""
    status = status_of(stack, _rollout(stack).number)
    overwritten = tuple(overwritten_changes(snapshot, plan.changes))
    unasked = (replace(s, changes=tuple(c for c in s.changes if c.at > status.submitted_at)) for s in overwritten)
    warnings = (f"a change by hand was overwritten: {line}" for line in describe_hand_changes(unasked))
    reverted = (*status.reverted, *overwritten)
    return with_status(stack, status.number, reverted=reverted, warnings=(*status.warnings, *warnings))


def _rollout(stack: Stack) -> Rollout:
    assert stack.rollout is not None
    return stack.rollout


def _has_rolled_back(stack: Stack) -> bool:
    """Whether the undo log holds what a rollback has removed, which no later release may bring back."""
    if stack.rollout is None or not stack.rollout.is_rollback:
        return False
    status = status_of(stack, stack.rollout.number)
    return status.stage > 0 and status.phase != Phase.UNDOING


def _working_services(stack: Stack, states: dict[str, ServiceState]) -> tuple[str, ...]:
    """A service that an unfinished rollback is replacing counts, even while neither its old nor its new task serves."""
    returning: set[str] = set()
    if stack.baseline is not None and _has_rolled_back(stack):
        returning |= {former.name for former in stack.baseline.services}
    if stack.rollout is not None:
        # This one may itself have superseded the rollback.
        unfinished = {name for name, state in states.items() if state.has_unfinished_update}
        unverified = {check.name for check in stack.baseline.unverified} if stack.baseline is not None else set()
        returning |= (unfinished | unverified).intersection(stack.rollout.working)
    return tuple(name for name, state in states.items() if name in returning or _is_worth_restoring(state))


def _is_worth_restoring(state: ServiceState) -> bool:
    """A service that serves in the middle of an update has merely not been watched for long enough."""
    return state.is_working or state.was_rolled_back or (state.has_unfinished_update and state.health.serving > 0)


def _changed_names(changes: Sequence[StackChange]) -> set[str]:
    return {change.name for change in changes if change.kind == "service" and change.action != "unchanged"}


def _checks_of_stage(
    context: Context, rollout: Rollout, release: Release, changes: Sequence[StackChange], *, is_last: bool
) -> tuple[ServiceCheck, ...]:
    """Return the checks of the stages so far."""
    snapshot, policy = context.snapshot, rollout.options.policy
    written = [change for change in changes if change.kind == "service" and change.action != "removed"]
    steps, states = awaited_steps(release.services), context.states(release.stack)
    if policy == ReleasePolicy.PAUSE:
        # No undo follows, so the verdict must cover the time in which a service's own failure action applies.
        plain = (check_of(snapshot, each.id, each.name, states.get(each.name), context.now) for each in written)
        return tuple(replace(check, must_complete=check.name in steps, awaits_monitor=True) for check in plain)

    if policy == ReleasePolicy.FOREGROUND:
        if is_last:
            return ()
        written = [change for change in written if change.name in steps]

    # The managers' rollback of a service leaves the files of a first merge, which only a release takes back.
    deployed = {service.spec.name: service.spec for service in snapshot.services_of_stack(release.stack)}
    merging = {s.name for s in release.services if s.name in deployed and first_merges(old=[deployed[s.name]], new=[s])}

    checks = list(rollout.checks)
    for change in written:
        state, is_changed = states.get(change.name), change.action != "unchanged"
        if state is not None and state.is_settled and not is_changed:
            continue
        is_looping = state is not None and state.health.state == HealthState.CRASH_LOOP and not change.has_new_tasks
        check = check_of(snapshot, change.id, change.name, state, context.now)
        check = replace(check, must_complete=change.name in steps, awaits_monitor=change.name in merging)
        checks.append(replace(check, is_looping=is_looping))
    return tuple(checks)


def _thorough_check(context: Context, stack: str, name: str) -> ServiceCheck:
    state = context.states(stack)[name]
    check = check_of(context.snapshot, state.goal.service_id, name, state, context.now)
    return replace(check, must_complete=state.goal.must_complete)


def _restarts(snapshot: Snapshot, services: Sequence[Service]) -> list[Change]:
    return [change for s in services for change in changed_service(snapshot, s, restarted(s.spec), rollback=False)]


def _undone_first_merges(
    snapshot: Snapshot, edit: StackEdit, *, skipped: Collection[str], baseline: Baseline | None = None
) -> set[tuple[str, str]]:
    """Return the folders that have files now, and get none from the services after the edit."""
    now = {service.spec.name: service.spec for service in snapshot.services_of_stack(edit.name)}
    after = now | {spec.name: spec for spec in edit.services}
    restored = [spec for name, spec in after.items() if name not in skipped and name not in edit.removed]

    # The managers may have rolled back the service that has merged its files.
    released = snapshot.found_by(Release, "stack", edit.name) if baseline is not None else ()
    undone = [spec for each in released if baseline and each.number > baseline.number for spec in each.services]
    return first_merges(old=restored, new=[*now.values(), *undone])
