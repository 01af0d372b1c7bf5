"""Record who changes a stack's service outside a release, and find what a release would overwrite (pure)."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.differences import changed_fields
from pyswarm.common.specs.storage.image_mounts import service_without_seeds, with_converted_copies
from pyswarm.manager.core.operations.renewals import with_counters_of
from pyswarm.manager.core.references.proxy_network import as_requested
from pyswarm.manager.core.releases.deployed_specs import comparable_spec, deployed_spec
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import HandChange, Service
from pyswarm.proto.model.releases import ChangedService, Release, release_id
from pyswarm.proto.model.spec import ServiceSpec, mounts_of

HAND_CHANGES_MAX: Final = 50
"""For one service. The oldest are forgotten."""

_PAYLOAD_FIELDS: Final = ("secrets ", "configs ")


def with_hand_changes(snapshot: Snapshot, plan: Plan, *, user: str, now: float) -> Plan:
    """Note the changed fields in each service that the plan updates, if its stack has releases."""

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

    return replace(plan, changes=tuple(map(noted, plan.changes)))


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
