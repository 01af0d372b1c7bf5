"""Record who changes a stack's service outside a release, and find what a release would overwrite (pure)."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.releases import CREATED, REMOVED
from pyswarm.common.specs.differences import changed_fields
from pyswarm.common.specs.storage.image_mounts import service_without_seeds, with_converted_copies
from pyswarm.manager.core.operations.renewals import with_counters_of
from pyswarm.manager.core.ownership.last_images import record_last_images
from pyswarm.manager.core.references.proxy_network import as_requested
from pyswarm.manager.core.releases.checks import rollback_failure
from pyswarm.manager.core.releases.deployed_specs import comparable_spec, deployed_spec
from pyswarm.manager.core.releases.history import releases_of, with_status
from pyswarm.manager.store.changes import Change, Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import HandChange, Service
from pyswarm.proto.model.releases import ChangedService, Release, ServiceCheck, Stack, release_id
from pyswarm.proto.model.spec import ServiceSpec, mounts_of

HAND_CHANGES_MAX: Final = 50
"""For one service. The oldest are forgotten."""

HISTORY_ENTRIES_MAX: Final = 20
"""For one release. The oldest are forgotten."""

_PAYLOAD_FIELDS: Final = ("secrets ", "configs ")


def with_hand_changes(snapshot: Snapshot, plan: Plan, *, user: str, now: float) -> Plan:
    """Note the changed fields in each service that the plan updates, if its stack has releases.

    The stack's history gets what a service cannot keep: its creation, its removal, and changes in the middle of a
    release, whose stages, undo and failure actions overwrite them unasked. The history ends with the last service.
    """

    def noted(change: Change) -> Change:
        if not isinstance(change, Update) or not isinstance(service := change.object, Service):
            return change
        stored, stack = snapshot.service(service.id), snapshot.stack(service.stack)
        if stored is None or stack is None or not stack.history:
            return change

        fields = fields_changed(stored.spec, service.spec)
        earlier = (each for each in service.hand_changes if each.field not in fields)
        hand_changes = (*earlier, *(HandChange(field, user, now) for field in fields))
        return Update(replace(service, hand_changes=hand_changes[-HAND_CHANGES_MAX:]))

    stacks: dict[str, Stack] = {}
    for service, fields in _changes_for_history(snapshot, plan.changes):
        stack = stacks.get(service.stack) or snapshot.stack(service.stack)
        if stack is not None and stack.history:
            entry = ChangedService(service.spec.name, tuple(HandChange(field, user, now) for field in fields))
            newest = stack.history[-1]
            entries = (*newest.changed_by_hand, entry)[-HISTORY_ENTRIES_MAX:]
            stacks[stack.id] = with_status(stack, newest.number, changed_by_hand=entries)

    for change in plan.changes:
        if isinstance(change, Update) and isinstance(change.object, Service):
            service = change.object
            stack = stacks.get(service.stack) or snapshot.stack(service.stack)
            if stack is not None and (with_rollback := _with_noted_rollback(snapshot, stack, service.id)) != stack:
                stacks[stack.id] = with_rollback

    changes = list(map(noted, plan.changes))
    for stack in stacks.values():
        changes += _end_history(snapshot, stack) if _is_emptied(snapshot, stack, plan) else [Update(stack)]
    return replace(plan, changes=tuple(changes))


def hand_changes_of(snapshot: Snapshot, service: Service) -> tuple[HandChange, ...]:
    """Leave out the changes that were taken back, by hand or by the rollback of a failed update.

    A release only names its secrets and configs, so it cannot show that a rotation was taken back.
    """
    stack = snapshot.stack(service.stack) if service.hand_changes else None
    release = None if stack is None else snapshot.find(Release, release_id(stack.id, stack.current))
    released = next((spec for spec in (release.services if release else ()) if spec.name == service.spec.name), None)
    if released is None:
        return service.hand_changes

    fields = changed_fields(
        comparable_spec(snapshot, released), comparable_spec(snapshot, deployed_spec(snapshot, service))
    )
    return tuple(
        each for each in service.hand_changes if each.field in fields or each.field.startswith(_PAYLOAD_FIELDS)
    )


def changed_services(snapshot: Snapshot, stack: str) -> list[ChangedService]:
    services = sorted(snapshot.services_of_stack(stack), key=lambda service: service.spec.name)
    return [ChangedService(s.spec.name, changes) for s in services if (changes := hand_changes_of(snapshot, s))]


def overwritten_changes(snapshot: Snapshot, changes: Sequence[Change]) -> Iterator[ChangedService]:
    """Yield the changes by hand to fields that get another value."""
    for change in changes:
        if isinstance(change, Update) and isinstance(service := change.object, Service):
            stored = snapshot.service(service.id)
            if stored is None or not stored.hand_changes:
                continue
            fields = fields_changed(stored.spec, service.spec)
            if overwritten := tuple(each for each in hand_changes_of(snapshot, stored) if each.field in fields):
                yield ChangedService(service.spec.name, overwritten)


def fields_changed(old: ServiceSpec, new: ServiceSpec) -> list[str]:
    """A restart changes nothing, nor does what `up` does to prepare a deploy: it turns private copies into volumes."""
    if old == new:
        return []
    old = with_converted_copies(with_counters_of(old, new), mounts_of(new.task_template))
    return changed_fields(*(service_without_seeds(as_requested(spec)) for spec in (old, new)))


def _changes_for_history(snapshot: Snapshot, changes: Sequence[Change]) -> Iterator[tuple[Service, Sequence[str]]]:
    """The jobs of `compose run` come and go, and belong to no release."""
    for change in changes:
        match change:
            case Create(object=Service() as new) if new.spec.task_template.one_off is None:
                yield new, (CREATED,)
            case Delete(kind="service") if (old := snapshot.service(change.id)) is not None:
                if old.spec.task_template.one_off is None:
                    yield old, (REMOVED,)
            case Update(object=Service() as new) if (old := snapshot.service(new.id)) is not None:
                stack = snapshot.stack(new.stack)
                if stack is not None and stack.is_releasing and (fields := fields_changed(old.spec, new.spec)):
                    yield new, fields[:HAND_CHANGES_MAX]


def _is_emptied(snapshot: Snapshot, stack: Stack, plan: Plan) -> bool:
    """Whether the plan removes the stack's last service, as `docker stack rm` does in the end."""
    removed_ids = {change.id for change in plan.changes if isinstance(change, Delete) and change.kind == "service"}
    if not removed_ids:
        return False
    services = snapshot.services_of_stack(stack.id)
    return all(service.id in removed_ids or service.spec.task_template.one_off is not None for service in services)


def _end_history(snapshot: Snapshot, stack: Stack) -> list[Change]:
    """Whoever gets the stack's name next must not read its releases, or roll back to them. Unfinished ones end too.

    The record stays until the stack is removed, which without it would delete the secrets of the stack's volumes.
    """
    current = snapshot.find(Release, release_id(stack.id, stack.current))
    specs = {spec.name: spec for spec in (current.services if current else ())}
    specs |= {service.spec.name: service.spec for service in snapshot.services_of_stack(stack.id)}

    changes: list[Change] = [Update(replace(stack, history=(), current=0, rollout=None, waiting=None, baseline=None))]
    changes += (Delete("release", release.id) for release in releases_of(snapshot, stack.id))
    return [*changes, *record_last_images(snapshot, stack.id, list(specs.values()))]


def _with_noted_rollback(snapshot: Snapshot, stack: Stack, service_id: str) -> Stack:
    """A change replaces the update status, from which an unfinished release would learn that its update has failed."""
    if stack.rollout is None or stack.baseline is None:
        return stack

    def noted(check: ServiceCheck) -> ServiceCheck:
        has_failed = check.service_id == service_id and rollback_failure(snapshot, check) is not None
        return replace(check, was_rolled_back=True) if has_failed else check

    return replace(
        stack,
        rollout=replace(stack.rollout, checks=tuple(map(noted, stack.rollout.checks))),
        baseline=replace(stack.baseline, unverified=tuple(map(noted, stack.baseline.unverified))),
    )
