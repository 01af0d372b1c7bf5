"""Record, as an update begins, what a rollback would return to, and whether it may happen unasked (pure).

orchestrator/updates/rolling_update.py reads these facts when the update fails.
"""

from msgspec.structs import replace

from pyswarm.common.rules.tasks.renewal import has_same_containers, was_only_renewed
from pyswarm.common.rules.tasks.task_ends import has_exited
from pyswarm.manager.core.operations.renewals import with_counters_of
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service


def with_rollback_target(snapshot: Snapshot, changed: Service, *, stored: Service) -> Service:
    """A restart or recreation is no version to go back to, so it keeps the stored service's target."""
    if not can_store(snapshot, "Service.renewed_version"):
        return changed
    if stored.previous_spec is None or not has_same_containers(stored.spec, changed.spec):
        return replace(changed, has_previous_ended=_has_ended(snapshot, stored))

    # With other counters, a second rollback would count as a recreation and discard the containers' files.
    changed = replace(changed, previous_spec=with_counters_of(stored.previous_spec, changed.spec))
    continues_update = bool(stored.fallback_version) and not was_only_renewed(stored)
    return changed if continues_update else replace(changed, renewed_version=changed.spec_version)


def _has_ended(snapshot: Snapshot, service: Service) -> bool:
    """A task that has exited stays wanted until its restart policy gives it up."""
    stored = snapshot.service(service.id)  # the update has already started `service`
    if stored is not None and stored.restore_error:
        return True

    slots = slots_of(service, snapshot.tasks_by_id(service.id).values()).values()
    ended = [slot for slot in slots if not slot.live and has_exited(slot.newest) and not slot.newest.is_wanted]
    return 0 < len(ended) == len(slots)
