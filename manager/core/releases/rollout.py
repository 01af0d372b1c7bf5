"""Advance a stack's unfinished release by one step (pure). The leader calls `advance` until the release has finished.

    waiting -> applying -> verifying -> succeeded
                   |           |
                   +-> undoing <+-> undone, or failed

Each step is one write that holds the services' changes and the release's new status, so a new leader continues exactly
where the last one stopped. checks.py judges the services, and baseline.py plans the undo.
"""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.convergence.failures import logs_remedy
from pyswarm.common.rules.convergence.model import Convergence, ServiceProgress
from pyswarm.common.rules.releases import unrestored_advice
from pyswarm.common.rules.storage.persistence import is_persistent
from pyswarm.common.rules.tasks.renewal import stale_files_remedy, was_only_renewed
from pyswarm.common.specs.start_dependencies import with_dependencies
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.operations.stack_payloads import replaced_ids, restore_payloads
from pyswarm.manager.core.operations.stacks import plan_edit
from pyswarm.manager.core.releases import transitions
from pyswarm.manager.core.releases.awaited_copies import awaited_copy, copy_failure
from pyswarm.manager.core.releases.baseline import undo_edit, undoable_services
from pyswarm.manager.core.releases.checks import Judgement, Patience, Stopwatches, judge
from pyswarm.manager.core.releases.conversions import (
    converting_services,
    pinned_services,
    starting_services,
    unrestored_services,
)
from pyswarm.manager.core.releases.folders import FolderAnswers, FolderRequest, repair_folders, undo_requests
from pyswarm.manager.core.releases.history import (
    replaced_since,
    require_release,
    status_of,
    with_replaced_payloads,
    with_status,
    write_stack,
)
from pyswarm.manager.core.releases.restore_points import end_point, point_deadline
from pyswarm.manager.core.releases.seeds import drop_used_seeds
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.store.changes import Change, NewId, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Option, SwarmError
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.releases import DataStep, Phase, ReleaseFailure, ReleasePolicy, Rollout, Stack

LAST_OUTPUT_SECONDS: Final = 3.0
"""An undo removes a new service with its logs. Whoever watches the release gets this long to read them."""

Authorize = Callable[[Snapshot, Rollout, Sequence[Change]], None]
"""Raises unless the release's user may still make these changes, within their quota."""


class Step(Struct, frozen=True, kw_only=True):
    """If there are `requests`, the caller has the nodes answer them and asks again; the plan is then empty."""

    plan: Plan = Plan()
    requests: Sequence[FolderRequest] = ()
    progress: Sequence[ServiceProgress] = ()
    stopwatches: Stopwatches = {}


def advance(
    snapshot: Snapshot,
    stack: Stack,
    *,
    stopwatches: Stopwatches,
    answers: FolderAnswers,
    now: float,
    new_id: NewId,
    hooks: Sequence[Hooks],
    authorize: Authorize,
) -> Step:
    context = Context(snapshot, now=now, new_id=new_id, hooks=hooks)
    recheck_at = None
    if stack.waiting is not None and not stack.is_switching_data:
        if (step := _end_wait(context, stack, stack.waiting)) is not None:
            return step
        recheck_at = _deadline(stack, stack.waiting)

    step = Step()
    if stack.rollout is not None:
        step = _Advance(context, stack, stack.rollout, answers, authorize).step(stopwatches)
    recheck_at = min(filter(None, (recheck_at, step.plan.recheck_at)), default=None)
    return replace(step, plan=replace(step.plan, recheck_at=recheck_at))


def give_up(snapshot: Snapshot, *, name: str, error: SwarmError, now: float) -> Plan:
    """Fail the release whose next step the store refuses, since every retry would be refused too."""
    stack = snapshot.stack(name)
    rollout = None if stack is None else stack.rollout or stack.waiting
    if stack is None or rollout is None:
        return Plan()
    stack = replace(stack, rollout=None) if stack.rollout is not None else replace(stack, waiting=None)
    failure = ReleaseFailure(reason=error.message, remedy=error.remedy)
    stack = with_status(stack, rollout.number, phase=Phase.FAILED.value, finished_at=now, failure=failure)
    return _write(snapshot, stack, f"{rollout.number} has failed: {error.message}").plan


def _end_wait(context: Context, stack: Stack, waiting: Rollout) -> Step | None:
    """Begin the waiting release, or give it up. Return None while it has to wait."""
    snapshot, deadline = context.snapshot, _deadline(stack, waiting)
    release = require_release(snapshot, stack.id, waiting.number)
    payloads = restore_payloads(snapshot, waiting.undone_payloads, new_id=context.new_id)
    edit = replace(transitions.edit_of(snapshot, waiting, release, waiting.services), payloads=payloads)

    if waiting.aborted_by:
        return _give_up_waiting(context, stack, waiting, _abort_failure(waiting))
    if (copy := awaited_copy(snapshot, stack.id)) is not None:
        failure = copy_failure(copy, is_overdue=deadline is not None and context.now >= deadline)
        return None if failure is None else _give_up_waiting(context, stack, waiting, failure)
    try:
        _, changes = plan_edit(snapshot, edit, new_id=context.new_id, hooks=context.hooks)
    except SwarmError as error:
        return _give_up_waiting(context, stack, waiting, ReleaseFailure(reason=error.message, remedy=error.remedy))

    step_name = transitions.running_step(snapshot, stack, changes)
    if not step_name:
        stack = with_replaced_payloads(transitions.begin(context, stack, release, changes), replaced_ids(payloads))
        rotations = [change for payload in payloads for change in payload.changes]
        return _write(snapshot, stack, f"{waiting.number} has begun", rotations)
    if deadline is not None and context.now >= deadline:
        return _give_up_waiting(context, stack, waiting, _step_timeout(step_name, waiting))
    return None


def _give_up_waiting(context: Context, stack: Stack, waiting: Rollout, failure: ReleaseFailure) -> Step:
    """Its secrets and configs are stored already, as are those of the waiting releases that it has superseded."""
    restored = restore_payloads(context.snapshot, replaced_since(stack, stack.current), new_id=context.new_id)
    stack = with_status(
        with_replaced_payloads(replace(stack, waiting=None), replaced_ids(restored)),
        waiting.number,
        phase=Phase.FAILED.value,
        finished_at=context.now,
        failure=failure,
        note="It has changed no service.",
    )
    changes = [change for step in restored for change in step.changes]
    return _write(context.snapshot, stack, f"{waiting.number} was given up", changes)


class _Advance:
    """One step of the release that has begun."""

    def __init__(
        self, context: Context, stack: Stack, rollout: Rollout, answers: FolderAnswers, authorize: Authorize
    ) -> None:
        assert stack.baseline is not None
        self._context = context
        self._snapshot = context.snapshot
        self._stack = stack
        self._baseline = stack.baseline
        self._rollout = rollout
        self._answers = answers
        self._authorize = authorize
        self._status = status_of(stack, rollout.number)
        self._release = require_release(context.snapshot, stack.id, rollout.number)
        self._later = [name for stage in rollout.stages[self._status.stage :] for name in stage]
        self._stages_left = len(rollout.stages) - self._status.stage
        self._undoable = undoable_services(context.snapshot, stack.baseline) if self._undoes_failures else frozenset()

    @property
    def _undoes_failures(self) -> bool:
        return self._rollout.options.policy == ReleasePolicy.UNDO and not self._baseline.was_empty

    def step(self, stopwatches: Stopwatches) -> Step:
        is_undoing = self._status.phase == Phase.UNDOING
        if unrestored := unrestored_services(self._snapshot, self._rollout):
            return self._fail_unrestored(unrestored)
        if self._rollout.aborted_by:
            return self._abort(is_undoing=is_undoing)
        if self._rollout.data.step:
            return self._await_data()
        if not is_undoing and self._rollout.undo_at and self._status.failure is not None:
            if self._context.now < self._rollout.undo_at:
                return Step(plan=Plan(recheck_at=self._rollout.undo_at))
            return self._undo_unless_pinned(self._status.failure)
        if not is_undoing and (failure := self._interference()) is not None:
            return self._fail(failure)

        judgement = judge(
            self._snapshot,
            self._rollout,
            self._release.services,
            undoable=() if is_undoing else self._undoable,
            patience=Patience() if is_undoing else self._patience(),
            stopwatches=stopwatches,
            now=self._context.now,
        )
        step = self._continue_undo(judgement) if is_undoing else self._continue(judgement)
        # What a write has changed gets the whole of its deadline.
        return replace(
            step, progress=judgement.progress, stopwatches={} if step.plan.changes else judgement.stopwatches
        )

    def _await_data(self) -> Step:
        """A restore point must not hold a deploy up, whatever keeps it from being taken."""
        if self._rollout.data.step == DataStep.CHECK:
            return self._check_before_switch()
        if self._rollout.data.step != DataStep.POINT:
            return Step()
        deadline = point_deadline(self._stack, self._rollout)
        if self._context.now < deadline:
            return Step(plan=Plan(recheck_at=deadline))
        return self._write(end_point(self._stack, now=self._context.now), "no longer waits for its restore point")

    def _check_before_switch(self) -> Step:
        """Once the volumes are restored, only the rollback's stage may start the services, so it is authorized now."""
        try:
            _, plan, _ = transitions.apply_stage(self._context, self._stack, self._release)
            self._authorize(self._snapshot, self._rollout, plan.changes)
        except SwarmError as error:
            remedy = f"No volume was changed. {error.remedy}".strip()
            return self._undo(ReleaseFailure(reason=error.message, remedy=remedy))

        rollout = replace(self._rollout, data=replace(self._rollout.data, step=DataStep.STOP.value))
        return self._write(replace(self._stack, rollout=rollout), "may restore its data")

    def _patience(self) -> Patience:
        """A long watch must not delay a stage that does not need the service. The last stage watches all again."""
        needed = with_dependencies(self._release.services, self._later)
        return Patience(
            hurried={check.name for check in self._rollout.checks} - needed if self._stages_left else (),
            converting=converting_services(self._snapshot, self._baseline),
            deadline=_deadline(self._stack, self._rollout),
            stages_left=self._stages_left,
        )

    def _interference(self) -> ReleaseFailure | None:
        """Whoever removes or stops a service has taken over. An undo or a further stage would work against them."""
        for check in self._rollout.checks:
            service = self._snapshot.service(check.service_id)
            if service is None or (service.is_stopped and self._stages_left):
                reason = f"service {check.name} was {'removed' if service is None else 'stopped'}"
                return ReleaseFailure(reason=reason, remedy="Deploy the stack again.")
        return None

    def _continue(self, judgement: Judgement) -> Step:
        if judgement.failure is not None:
            return self._on_failure(judgement.failure, judgement)
        if judgement.retries:
            stack, changes = transitions.retry_crash_loops(self._context, self._stack, judgement.retries)
            return self._write(stack, "tries its crash loops again", changes)
        if not judgement.is_done:
            return Step(plan=Plan(recheck_at=judgement.recheck_at))
        if self._stages_left:
            return self._apply_next_stage()

        # The release may have broken a service that it has not changed, or one may have failed meanwhile.
        if (extended := transitions.with_final_checks(self._context, self._stack)) is not None:
            return self._write(extended, "checks the other services")
        warnings = (*self._status.warnings, *(each.warning for each in judgement.progress if each.warning))
        stack = transitions.finish(self._context, self._stack, Phase.SUCCEEDED, has_worked=True, warnings=warnings)
        seeds = drop_used_seeds(self._snapshot, self._stack.id, self._rollout.options.seeded_volumes)
        return self._write(stack, "has succeeded", seeds)

    def _apply_next_stage(self) -> Step:
        requests = transitions.requests_before_stage(self._snapshot, self._stack, self._release)
        if unanswered := self._unanswered(requests):
            return Step(requests=unanswered)
        try:
            stack, plan, changes = transitions.apply_stage(self._context, self._stack, self._release)
            if not self._stack.is_switching_data:
                self._authorize(self._snapshot, self._rollout, plan.changes)
        except SwarmError as error:
            failure = ReleaseFailure(reason=error.message, remedy=error.remedy)
            if self._stack.is_switching_data:
                note = (
                    "The services stay stopped, because their data was restored. Fix the cause, and run "
                    f"`pyswarm stack rollback --with-data --to {self._status.restored_release} {self._stack.id}`."
                )
                return self._fail(failure, note=note)
            return self._undo_unless_pinned(failure) if self._undoes_failures else self._fail(failure)
        if step_name := transitions.interrupted_step(self._snapshot, self._stack, changes):
            return self._await_step(step_name)
        return self._write(stack, f"applies stage {self._status.stage + 1}", plan.changes)

    def _await_step(self, name: str) -> Step:
        deadline = _deadline(self._stack, self._rollout)
        if deadline is not None and self._context.now >= deadline:
            failure = _step_timeout(name, self._rollout)
            return self._undo_unless_pinned(failure) if self._undoes_failures else self._fail(failure)
        if self._status.phase == Phase.WAITING:
            return Step(plan=Plan(recheck_at=deadline))
        return self._write(transitions.wait_for_step(self._stack, self._rollout.number, name), f"waits for {name}")

    def _on_failure(self, failure: ReleaseFailure, judgement: Judgement) -> Step:
        """Before the last stage, any failure is undone: the stack would otherwise stay between two releases."""
        name = failure.service
        shorter_remedy = next((each.remedy_if_undone for each in judgement.progress if each.name == name), None)
        without_advice = failure if shorter_remedy is None else failure.with_remedy(shorter_remedy)
        if name in self._undoable or (self._undoes_failures and self._stages_left):
            converting = converting_services(self._snapshot, self._baseline) & {name}
            if converted := converting | pinned_services(self._snapshot, self._baseline):
                return self._keep_for_data(without_advice, sorted(converted))
            if (step := self._await_conversions(without_advice, judgement)) is not None:
                return step
            if any(former.name == name and former.spec is None for former in self._baseline.services):
                return self._announce_undo(without_advice)
            return self._undo(without_advice, stopped_steps=() if judgement.is_timeout else (name,))

        is_changed = any(former.name == name for former in self._baseline.services)
        if self._rollout.options.policy == ReleasePolicy.UNDO and name not in self._rollout.working:
            failure = self._with_stale_files_advice(without_advice)  # the previous version did not work either
        was_broken = not is_changed and name not in self._rollout.working

        requests, restarts = transitions.restore_first_merges(self._snapshot, self._release, self._answers)
        if unanswered := self._unanswered(requests):
            return Step(requests=unanswered)
        return self._fail(failure, restarts, has_worked=was_broken and not self._stages_left)

    def _await_conversions(self, failure: ReleaseFailure, judgement: Judgement) -> Step | None:
        """Put off an undo that would kill another service while it converts its data. None if there is no such one."""
        starting = starting_services(self._snapshot, self._baseline)
        unfinished = [p for p in judgement.progress if p.name in starting and p.outcome is not Convergence.CONVERGED]
        if not unfinished:
            return None

        deadline = _deadline(self._stack, self._rollout)
        is_overdue = deadline is not None and self._context.now >= deadline
        if is_overdue or any(progress.outcome is Convergence.FAILED for progress in unfinished):
            return self._keep_for_data(failure, sorted(progress.name for progress in unfinished))
        return Step(plan=Plan(recheck_at=judgement.recheck_at))

    def _with_stale_files_advice(self, failure: ReleaseFailure) -> ReleaseFailure:
        """Advise a recreation if a service that was crashing has failed again with the same files."""
        name = failure.service
        service = self._snapshot.service_by_name(name)
        was_crashing = any(check.exits for check in self._rollout.checks if check.name == name)
        if service is None or not was_crashing or name in (*self._rollout.recreated, *self._rollout.restarted):
            return failure

        is_changed = any(former.name == name for former in self._baseline.services)
        if not is_persistent(service.spec) or (is_changed and not was_only_renewed(service)):
            return failure
        return failure.with_remedy(
            failure.remedy_with_options(), "\n" if failure.remedy else "", stale_files_remedy(service)
        )

    def _abort(self, *, is_undoing: bool) -> Step:
        failure = _abort_failure(self._rollout)
        if is_undoing:
            return self._fail_undo(failure, note=f"Its undo was aborted by {self._rollout.aborted_by}.")
        if self._rollout.options.policy == ReleasePolicy.FOREGROUND:
            return self._fail(failure)

        steps = [former.name for former in self._baseline.services if former.is_step]
        if self._baseline.was_empty:
            return self._fail(failure, transitions.stop_steps(self._snapshot, self._stack.id, steps))
        return self._undo(failure, stopped_steps=steps)

    def _undo_unless_pinned(self, failure: ReleaseFailure) -> Step:
        if pinned := pinned_services(self._snapshot, self._baseline):
            return self._keep_for_data(failure, sorted(pinned))
        return self._undo(failure)

    def _keep_for_data(self, failure: ReleaseFailure, services: Sequence[str]) -> Step:
        """The undo log goes too, or the failure of a later release would bring the older version back after all."""
        note = (
            f"Nothing was undone, because the new version of {', '.join(services)} may have converted its data. If the "
            f"previous one can read that, run `pyswarm stack rollback {self._stack.id}`."
        )
        stack = transitions.finish(self._context, self._stack, Phase.FAILED, failure=failure, note=note)
        return self._write(replace(stack, baseline=None), f"has failed: {failure.reason}")

    def _fail_unrestored(self, services: Sequence[Service]) -> Step:
        """A stopped service passes its check. The managers may have rolled it back before the release noticed."""
        name = services[0].spec.name
        failure = self._status.failure or ReleaseFailure(name, "its data was not restored", logs_remedy(name))
        note = " ".join(map(unrestored_advice, services))
        stack = transitions.finish(self._context, self._stack, Phase.FAILED, failure=failure, note=note)
        return self._write(replace(stack, baseline=None), f"has failed: the data of {name} was not restored")

    def _announce_undo(self, failure: ReleaseFailure) -> Step:
        rollout = replace(self._rollout, undo_at=self._context.now + LAST_OUTPUT_SECONDS)
        stack = with_status(replace(self._stack, rollout=rollout), rollout.number, failure=failure)
        return self._write(stack, f"has failed: {failure.reason}")

    def _undo(self, failure: ReleaseFailure, *, stopped_steps: Sequence[str] = ()) -> Step:
        context = self._context
        try:
            edit = undo_edit(self._snapshot, self._stack, new_id=context.new_id, hooks=context.hooks)
            stack, changes = transitions.begin_undo(context, self._stack, edit, failure, stopped_steps)
        except SwarmError as error:
            return self._fail(failure, note=f"The previous version was not restored ({error.message}).")

        assert stack.rollout is not None
        if unanswered := self._unanswered(undo_requests(stack.rollout.first_merges)):
            return Step(requests=unanswered)
        return self._write(stack, f"is being undone: {failure.reason}", changes)

    def _continue_undo(self, judgement: Judgement) -> Step:
        if (second := judgement.failure) is not None:
            note = f"The previous version was restored, but {second.service} fails in it too ({second.reason})."
            return self._fail_undo(second, note=note)
        if not judgement.is_done:
            return Step(plan=Plan(recheck_at=judgement.recheck_at))

        if not self._rollout.has_final_checks:
            # An earlier release may have left a service out. Its older files must not replace that release's.
            left_out = {*self._rollout.options.stale_services, *self._rollout.steps}
            services = [s for s in self._snapshot.services_of_stack(self._stack.id) if s.spec.name not in left_out]
            requests, stale = repair_folders(self._snapshot, services, self._rollout.first_merges, self._answers)
            if unanswered := self._unanswered(requests):
                return Step(requests=unanswered)
            if stale:
                stack, changes = transitions.restart_for_files(self._context, self._stack, stale)
                return self._write(stack, "restores the files of folders", changes)

        return self._write(
            transitions.finish(self._context, self._stack, Phase.UNDONE, note=self._undone_note()), "is undone"
        )

    def _fail_undo(self, cause: ReleaseFailure, *, note: str) -> Step:
        """The release keeps its own failure. `cause` is that of the release which the undo has returned to."""
        stack = transitions.fail_superseded_rollback(self._stack, cause)
        stack = transitions.finish(self._context, stack, Phase.FAILED, note=note)
        return self._write(stack, f"could not be undone: {cause.reason}")

    def _undone_note(self) -> str:
        if self._rollout.is_rollback and not self._status.stage:
            return "It has changed no service's version."
        note = f"All services of stack {self._stack.id} run their previous version."
        note += " Other data that they wrote stays." if self._status.data_notes else " Data that they wrote stays."
        if steps := [former.name for former in self._baseline.services if former.is_step and former.spec is not None]:
            note += f" The previous version of {', '.join(steps)} was not run again."
        return note

    def _fail(self, failure: ReleaseFailure, changes: Sequence[Change] = (), **fields: object) -> Step:
        stack = transitions.finish(self._context, self._stack, Phase.FAILED, failure=failure, **fields)
        return self._write(stack, f"has failed: {failure.reason}", changes)

    def _unanswered(self, requests: Sequence[FolderRequest]) -> list[FolderRequest]:
        return [request for request in dict.fromkeys(requests) if request not in self._answers]

    def _write(self, stack: Stack, event: str, changes: Sequence[Change] = ()) -> Step:
        number = self._rollout.number
        if errors := [
            f"the files in volume {r.volume} may be of another version: {a.error}"
            for r, a in self._answers.items()
            if a.error
        ]:
            stack = with_status(
                stack, number, warnings=tuple(dict.fromkeys((*status_of(stack, number).warnings, *errors)))
            )
        return _write(self._snapshot, stack, f"{number} {event}", changes)


def _write(snapshot: Snapshot, stack: Stack, event: str, changes: Sequence[Change] = ()) -> Step:
    return Step(plan=Plan((*changes, *write_stack(snapshot, stack)), why=f"release {event}"))


def _deadline(stack: Stack, rollout: Rollout) -> float | None:
    timeout_seconds = rollout.options.timeout_seconds
    return status_of(stack, rollout.number).submitted_at + timeout_seconds if timeout_seconds else None


def _step_timeout(name: str, rollout: Rollout) -> ReleaseFailure:
    failure = ReleaseFailure(reason=f"{name} was still running after {rollout.options.timeout_seconds:g} s")
    return failure.with_remedy(
        "Raise ", Option("--wait-timeout"), f". If it hangs, end it with `pyswarm service rm {name}`, and deploy again."
    )


def _abort_failure(rollout: Rollout) -> ReleaseFailure:
    return ReleaseFailure(reason=f"it was aborted by {rollout.aborted_by}")
