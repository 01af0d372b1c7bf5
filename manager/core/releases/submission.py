"""Draft a deploy, and store a draft as a release (pure).

The whole release is planned first, so that anything which the managers would refuse is refused now. Its first stage is
applied in the same write, unless it has to wait for a step or for the nodes. rollout.py does the rest.
"""

from collections.abc import Collection, Mapping, Sequence

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.rules.releases import describe_hand_changes, describe_lock, describe_overwriting
from pyswarm.manager.core.operations.registry_logins import with_service_logins
from pyswarm.manager.core.operations.stack_payloads import (
    PayloadStep,
    prune_replaced,
    replaced_ids,
)
from pyswarm.manager.core.operations.stacks import StackChange, StackEdit, plan_edit
from pyswarm.manager.core.releases import transitions
from pyswarm.manager.core.releases.awaited_copies import awaited_copy
from pyswarm.manager.core.releases.baseline import with_former_state
from pyswarm.manager.core.releases.data_switch import switch_advice
from pyswarm.manager.core.releases.hand_changes import overwritten_changes
from pyswarm.manager.core.releases.history import (
    has_same_content,
    require_release,
    status_of,
    with_status,
    without_old_releases,
    write_stack,
)
from pyswarm.manager.core.releases.seeds import drop_used_seeds
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.store.changes import Change, Create, Plan
from pyswarm.manager.store.formats import NotUpgradedYet, can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, Option, Remedy
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.releases import (
    Phase,
    Release,
    ReleaseOptions,
    ReleasePolicy,
    ReleaseStatus,
    Rollout,
    Stack,
    release_id,
)
from pyswarm.proto.model.spec import ServiceSpec


class Author(Struct, frozen=True):
    """Who makes a request. `user_id` is "" for the administrator of a manager."""

    name: str
    user_id: str = ""


class Draft(Struct, frozen=True, kw_only=True):
    """A release that is planned, and not stored yet. `plan` and `changes` are what the whole of it does now."""

    release: Release
    rollout: Rollout
    action: str
    payloads: Sequence[PayloadStep]
    plan: Plan
    changes: Sequence[StackChange]
    requested: Sequence[ServiceSpec] = ()
    """The specs as they were asked for, without the cluster's defaults."""
    warnings: Sequence[str] = ()
    copy_changes: Sequence[Change] = ()
    """They make the stack a copy of another one, and are written with the release."""
    restored_release: int = 0

    @property
    def has_changes(self) -> bool:
        restores_data = self.rollout.data.restored is not None
        return restores_data or any(change.action not in ("unchanged", "kept") for change in self.changes)

    @property
    def is_one_off(self) -> bool:
        """A job of `compose run` is written as it is, and belongs to no release."""
        return any(spec.task_template.one_off is not None for spec in self.release.services)


class Submission(Struct, frozen=True):
    """`number` is the release to wait for, or 0. Services that a later stage creates have no id in `changes`."""

    plan: Plan
    changes: Sequence[StackChange]
    number: int = 0


def draft_deploy(
    context: Context,
    edit: StackEdit,
    options: ReleaseOptions,
    *,
    retained: Collection[str] = (),
    logins: Mapping[str, Login] | None = None,
    action: str = "deploy",
) -> Draft:
    """The release also has the recorded specs of the services that it leaves alone, or a rollback would remove them."""
    snapshot = context.snapshot
    stack = snapshot.stack(edit.name) or Stack(edit.name)
    kept = [
        service for spec in edit.services if spec.name in retained and (service := snapshot.service_by_name(spec.name))
    ]
    kept_names = {service.spec.name for service in kept}
    edit = replace(edit, hand_changes={service.spec.name: service.hand_changes for service in kept})
    plan, changes = plan_edit(snapshot, edit, new_id=context.new_id, hooks=context.hooks)

    current = require_release(snapshot, stack.id, stack.current) if stack.current else Release("")
    staying = {service.spec.name for service in snapshot.services_of_stack(stack.id)}.difference(edit.removed)
    services = {spec.name: spec for spec in current.services if spec.name in staying}
    has_others = bool(services.keys() - {spec.name for spec in edit.services} or kept)
    services |= {spec.name: spec for spec in edit.services if spec.name not in kept_names or spec.name not in services}
    networks = {spec.name: spec for spec in (*(current.networks if has_others else ()), *edit.networks)}

    rollout = Rollout(
        options=options,
        services=tuple(spec.name for spec in edit.services),
        kept=tuple(sorted(kept_names)),
        recreated=tuple(sorted(edit.recreated)),
        restarted=tuple(sorted(edit.restarted)),
        removed=tuple(edit.removed),
        networks=tuple(spec.name for spec in edit.networks),
        removed_networks=tuple(edit.removed_networks),
        logins=logins or {},
    )
    release = Release("", stack=stack.id, services=tuple(services.values()), networks=tuple(networks.values()))
    return Draft(release=release, rollout=rollout, action=action, payloads=edit.payloads, plan=plan, changes=changes)


def submit(context: Context, draft: Draft, author: Author) -> Submission:
    """Raises FailedPrecondition if the stack is locked, or if the release would overwrite changes by hand unasked."""
    snapshot, name = context.snapshot, draft.release.stack
    stack = snapshot.stack(name) or Stack(name)
    if _is_stored_as_deployment(snapshot, draft):
        return Submission(_deployment_plan(context, draft), draft.changes)
    if (submission := _without_new_release(context, stack, draft)) is not None:
        return submission
    check_may_release(snapshot, draft, author)
    _check_keeps_hand_changes(snapshot, draft)

    number = stack.history[-1].number + 1 if stack.history else 1
    release = replace(draft.release, id=release_id(name, number), number=number)
    stack, dropped = without_old_releases(snapshot, stack)
    stack = _with_waiting(context, stack, release, draft, author)

    changes: Sequence[Change] = [change for step in draft.payloads for change in step.changes]
    applied: Sequence[StackChange] = ()
    if (copy := awaited_copy(snapshot, name, draft.copy_changes)) is not None:
        stack = with_status(stack, number, note=f"for a copy of the data of stack {copy.source}")
    elif step := transitions.running_step(snapshot, stack, draft.changes):
        stack = transitions.wait_for_step(stack, number, step)
    else:
        stack = transitions.begin(context, stack, release, draft.changes)
        awaits_data = stack.rollout is not None and stack.rollout.data.step
        if not awaits_data and not transitions.requests_before_stage(snapshot, stack, release):
            whole = draft.plan, tuple(draft.changes)
            stack, plan, applied = transitions.apply_stage(context, stack, release, draft.payloads, whole=whole)
            changes = plan.changes

    changes = [*changes, *draft.copy_changes, Create(release), *dropped, *write_stack(snapshot, stack)]
    plan = Plan(_with_pruning(snapshot, changes, draft), why=f"release {number} of stack {name} was submitted")
    return Submission(plan, _with_written_ids(draft, applied), number)


def check_may_release(snapshot: Snapshot, draft: Draft, author: Author) -> None:
    """Raise NotUpgradedYet, or FailedPrecondition if the stack is locked. The lock's holder may still roll it back."""
    stack = snapshot.stack(draft.release.stack) or Stack(draft.release.stack)
    if not _is_stored_as_deployment(snapshot, draft):
        check_stores_releases(snapshot, stack.id)
    if stack.is_switching_data:
        raise FailedPrecondition(
            f"stack {stack.id} is in the middle of restoring its data", remedy=switch_advice(snapshot, stack)
        )
    if stack.lock is not None and not (draft.rollout.is_rollback and stack.lock.user == author.name):
        raise FailedPrecondition(
            describe_lock(stack.id, stack.lock), remedy=f"When that is over, run `pyswarm stack unlock {stack.id}`."
        )


def check_stores_releases(snapshot: Snapshot, stack: str) -> None:
    if not can_store(snapshot, "Release"):
        raise NotUpgradedYet(f"changing stack {stack} is not available until all managers are upgraded")


def largest_write(context: Context, draft: Draft) -> list[Change]:
    """Return what a release with a single stage would write: its changes, itself, and its stack with the undo log."""
    snapshot = context.snapshot
    if draft.is_one_off or not draft.has_changes:
        return list(draft.plan.changes)
    stack = snapshot.stack(draft.release.stack) or Stack(draft.release.stack)
    baseline = transitions.next_baseline(stack, context.states(stack.id))
    baseline = with_former_state(snapshot, baseline, draft.rollout, draft.changes)
    stack = replace(stack, rollout=draft.rollout, baseline=baseline)
    return [*draft.plan.changes, Create(draft.release), *write_stack(snapshot, stack)]


def reverted_changes(snapshot: Snapshot, draft: Draft) -> list[str]:
    return list(describe_hand_changes(overwritten_changes(snapshot, draft.plan.changes)))


def _is_stored_as_deployment(snapshot: Snapshot, draft: Draft) -> bool:
    """`stack deploy` has no stages and no undo, so it works while a manager of the previous release remains."""
    is_one_write = draft.rollout.options.policy == ReleasePolicy.PAUSE and not draft.rollout.is_rollback
    is_one_write = is_one_write and not draft.copy_changes
    lacks_releases = previous_release.MANAGERS_LACK_RELEASES and not can_store(snapshot, "Release")
    return lacks_releases and is_one_write and draft.has_changes and not draft.is_one_off


def _deployment_plan(context: Context, draft: Draft) -> Plan:
    """Record the deploy as that release does. The upgrade turns the record into releases."""
    snapshot, release = context.snapshot, draft.release
    stack = snapshot.stack(release.stack) or Stack(release.stack, deploys=0)
    stack = replace(
        stack,
        services=release.services,
        networks=release.networks,
        previous=stack.services,
        previous_networks=stack.networks,
        replaced_payloads=replaced_ids(draft.payloads),
        deploys=stack.deploys + 1,
        earlier=None,
    )
    plan = _with_logins(context, draft)
    return replace(plan, changes=_with_pruning(snapshot, [*plan.changes, *write_stack(snapshot, stack)], draft))


def _with_pruning(snapshot: Snapshot, changes: Sequence[Change], draft: Draft) -> tuple[Change, ...]:
    if not replaced_ids(draft.payloads):
        return tuple(changes)
    return (*changes, *prune_replaced(snapshot.with_changes(changes, version=snapshot.version + 1), draft.payloads))


def _without_new_release(context: Context, stack: Stack, draft: Draft) -> Submission | None:
    """Handle a request that changes nothing, or that repeats the release under way, as a retried CI job does."""
    snapshot, rollout = context.snapshot, draft.rollout
    is_unchanged = not draft.has_changes
    if draft.is_one_off or (is_unchanged and not can_store(snapshot, "Release")):
        return Submission(_with_logins(context, draft), draft.changes)

    unfinished = stack.waiting or stack.rollout
    number = unfinished.number if unfinished is not None else stack.current
    is_repeated = number and has_same_content(require_release(snapshot, stack.id, number), draft.release)
    involves_data = any(each.data.restored for each in (rollout, unfinished) if each is not None)
    if not is_repeated or involves_data or draft.copy_changes or any(step.changes for step in draft.payloads):
        return None

    if unfinished is not None:
        can_join = _does_same_work(snapshot, stack, unfinished, rollout, is_unchanged=is_unchanged)
        return Submission(Plan(), draft.changes, number) if can_join else None
    if not is_unchanged or status_of(stack, number).phase != Phase.SUCCEEDED or not _is_up(context, draft):
        return None
    plan = _with_logins(context, draft)
    seeds = () if plan.changes else drop_used_seeds(snapshot, stack.id, rollout.options.seeded_volumes)
    return Submission(replace(plan, changes=(*plan.changes, *seeds)), draft.changes)


def _does_same_work(snapshot: Snapshot, stack: Stack, unfinished: Rollout, new: Rollout, *, is_unchanged: bool) -> bool:
    """Whether an unfinished release is going to do all that a new one with the same content asks for."""
    status, policy = status_of(stack, unfinished.number), new.options.policy
    if unfinished.aborted_by or status.failure is not None or policy == ReleasePolicy.FOREGROUND:
        return False
    if new.recreated or new.restarted or new.options.timeout_seconds or new.logins != unfinished.logins:
        return False
    if (unfinished.options.policy, unfinished.services) != (policy, new.services):
        return False

    has_stages_left = status.phase != Phase.VERIFYING
    is_edited = any(service.hand_changes or service.is_stopped for service in snapshot.services_of_stack(stack.id))
    return is_unchanged or (has_stages_left and not is_edited)


def _with_logins(context: Context, draft: Draft) -> Plan:
    rollout = draft.rollout
    return with_service_logins(context.snapshot, draft.plan, rollout.services, rollout.logins, now=context.now)


def _is_up(context: Context, draft: Draft) -> bool:
    """Whether a release would have nothing to wait for."""
    rollout, states = draft.rollout, context.states(draft.release.stack)
    names = states.keys() & {*rollout.services, *rollout.options.watched_services}
    return all(states[name].is_settled for name in names)


def _check_keeps_hand_changes(snapshot: Snapshot, draft: Draft) -> None:
    options = draft.rollout.options
    if options.policy == ReleasePolicy.PAUSE or options.reverts_hand_changes:
        return
    if reverted := reverted_changes(snapshot, draft):
        raise FailedPrecondition(
            describe_overwriting(reverted),
            remedy=Remedy(
                "Nothing was deployed. Make the same changes in the Compose file, or add ",
                Option("--yes"),
                " to overwrite them.",
            ),
        )


def _with_waiting(context: Context, stack: Stack, release: Release, draft: Draft, author: Author) -> Stack:
    if stack.waiting is not None:
        stack = transitions.supersede(stack, stack.waiting.number, by=release.number, now=context.now)
    status = ReleaseStatus(
        number=release.number,
        user=author.name,
        submitted_at=context.now,
        commit=draft.rollout.options.commit,
        action=draft.action,
        restored_release=draft.restored_release,
        replaced_payloads=replaced_ids(draft.payloads),
        size_bytes=len(msgspec.msgpack.encode((release.services, release.networks))),
    )
    return replace(
        stack,
        history=(*stack.history, status),
        waiting=replace(draft.rollout, number=release.number, user_id=author.user_id),
        submitted_version=context.snapshot.version + 1,
    )


def _with_written_ids(draft: Draft, applied: Sequence[StackChange]) -> list[StackChange]:
    ids = {(change.kind, change.name): change.id for change in applied}
    return [
        replace(change, id=ids.get((change.kind, change.name), ""))
        if change.action == "created" and change.kind not in ("secret", "config")
        else change
        for change in draft.changes
    ]
