"""Keep a service's last working version, and choose the version of each task that an update does not create (pure).

An update has *reached* a slot once the new version's program has had the slot to itself. Such a slot keeps the new
version, which may have converted its data. Other slots, new ones included, get the working version while the update is
paused, has canary steps, or cannot get its images or a node. If the new version needs more room, only the update itself
gives it to an existing slot, after a trial placement.
"""

from collections.abc import Mapping
from functools import cached_property

from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.common.rules.tasks.slot_health import CRASH_LOOP_EXITS, PAUSED_UPDATES, stable_at
from pyswarm.common.rules.tasks.slot_history import SlotKey
from pyswarm.common.rules.tasks.task_waits import current_update_config
from pyswarm.manager.core.orchestrator.slots import Slot, slots_of
from pyswarm.manager.core.orchestrator.updates.in_place import effective_template
from pyswarm.manager.core.orchestrator.updates.pending_revision import differs_only_in_placement
from pyswarm.manager.core.tasks.attempts import has_rejected_update, version_in_use
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.prefetch import fits_nowhere, pulled_node_id
from pyswarm.manager.core.tasks.revisions import has_dependencies
from pyswarm.manager.core.tasks.rooms import room_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service, Task, revision_id
from pyswarm.proto.model.states import TaskState


def working_version_for_update(snapshot: Snapshot, service: Service) -> int:
    """Return the `working_version` to store with the service's next spec version."""
    if service.fallback_version:
        return service.fallback_version
    slots = slots_of(service, snapshot.tasks_by_id(service.id).values())
    version = max((version_in_use(slot.tasks) for slot in slots.values() if _has_worked(slot)), default=0)
    if version and service.update_status.completed_at:
        return service.spec_version  # that update may have had no task to replace

    # If the last update is unfinished, an earlier version may have begun to work since.
    has_task = any(task.spec_version == version for slot in slots.values() for task in slot.tasks)
    return version if has_task else service.spec_version + 1


def proven_at(service: Service, slots: Mapping[SlotKey, Slot]) -> float | None:
    """Return when a paused update's version counts as working, because every slot runs it; None unless they all do."""
    tasks = [task for slot in slots.values() for task in slot.live]
    is_everywhere = all(slot.live for slot in slots.values()) and all(
        task.spec_version == service.spec_version and task.state is TaskState.RUNNING for task in tasks
    )
    return max(map(stable_at, tasks), default=None) if is_everywhere else None


class VersionPolicy:
    """The decisions of one pass over a service. `slots` are as stored, before the pass has changed them."""

    def __init__(self, snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot]) -> None:
        self._snapshot = snapshot
        self._service = service
        self._slots = slots
        self._is_paused = service.update_status.state in PAUSED_UPDATES

    def next_version(self, key: SlotKey, predecessor: Task | None = None) -> int:
        """Return the spec version for a slot's first task, or for the one that takes the place of `predecessor`."""
        current = self._service.spec_version
        if not self._service.fallback_version:
            return current

        is_being_updated = predecessor is not None and predecessor.spec_version == current and not self._is_paused
        if is_being_updated or not self._holds_back(self._slots.get(key)):
            return current

        revision = self._earlier_revision(key)
        if revision is None or self._is_like_current(revision) or not self._may_run(revision, key):
            return current
        return revision.spec_version

    def is_held_back(self, key: SlotKey, task: Task) -> bool:
        """Whether a task has an earlier version on purpose."""
        is_current = task.spec_version == self._service.spec_version
        return not is_current and task.spec_version == self.next_version(key, task)

    def may_have_converted_data(self, key: SlotKey | None = None) -> bool:
        """Whether a paused update has reached a slot that writes data: this one, or any without `key`."""
        service = self._service
        if not (self._is_paused and service.fallback_version and has_writable_mount(service.spec.task_template)):
            return False
        slots = self._slots.values() if key is None else [self._slots[key]]
        return any(version_in_use(slot.tasks) == service.spec_version for slot in slots)

    def converting_version(self, key: SlotKey) -> int:
        """Return the version of an unfinished update that may have converted the slot's data; 0 if there is none."""
        in_use = self._revision_in_use(key) if self._service.fallback_version else None
        return in_use.spec_version if in_use is not None and self._may_convert_data(in_use) else 0

    def _holds_back(self, slot: Slot | None) -> bool:
        if self._is_paused or current_update_config(self._service).canary:
            return True
        if self._is_unavailable:
            return True
        return slot is not None and (self._needs_more_room or self._lacks_images(slot))

    def _earlier_revision(self, key: SlotKey) -> Revision | None:
        """Return None if the update has reached the slot."""
        in_use = self._revision_in_use(key)
        if in_use is not None and self._is_like_current(in_use):
            return None
        # An earlier update may have reached the slot and converted its data, and then been replaced by this one.
        if in_use is not None and self._may_convert_data(in_use):
            return in_use
        return self._revision(self._service.fallback_version)

    def _revision_in_use(self, key: SlotKey) -> Revision | None:
        """Return the revision whose program last had the slot to itself, also before the slot was removed."""
        slot = self._slots.get(key)
        version = 0 if slot is None else version_in_use(slot.tasks)
        if not version and self._service.removed_slots.get(str(key), 0) > self._service.fallback_version:
            version = self._service.removed_slots[str(key)]
        return self._revision(version)

    def _may_convert_data(self, revision: Revision) -> bool:
        return 0 < self._service.fallback_version < revision.spec_version and has_writable_mount(revision.task_template)

    def _lacks_images(self, slot: Slot) -> bool:
        is_pulling = any(task.is_prefetching and not pulled_node_id(task) for task in slot.live)
        return is_pulling or has_rejected_update(self._service, slot.tasks)

    @cached_property
    def _needs_more_room(self) -> bool:
        current, working = self._revision(self._service.spec_version), self._revision(self._service.fallback_version)
        return bool(room_of(current) - room_of(working))

    @cached_property
    def _is_unavailable(self) -> bool:
        """Whether the current version fits nowhere for one slot, or was rejected in one and has started in none."""
        service, slots = self._service, self._slots.values()
        if any(fits_nowhere(task) for slot in slots for task in slot.live):
            return True
        has_started = any(version_in_use(slot.tasks) == service.spec_version for slot in slots)
        return not has_started and any(has_rejected_update(service, slot.tasks) for slot in slots)

    def _is_like_current(self, revision: Revision) -> bool:
        """A rollback gives an earlier spec a new version."""
        has_same_placement = revision.task_template.placement == self._service.spec.task_template.placement
        return has_same_placement and differs_only_in_placement(revision, self._service)

    def _may_run(self, revision: Revision, key: SlotKey) -> bool:
        """A secret may have been removed during the update, and that of a global service may have added nodes."""
        if not has_dependencies(self._snapshot, effective_template(self._service, revision)):
            return False
        node = self._snapshot.node(key) if isinstance(key, str) else None
        return node is None or satisfies(node, revision.task_template.placement.constraints)

    def _revision(self, spec_version: int) -> Revision | None:
        return self._snapshot.revision(revision_id(self._service.id, spec_version))


def _has_worked(slot: Slot) -> bool:
    """Whether the slot runs, or has run and is not known to crash at every start."""
    if slot.is_running or (slot.newest.status.running_at and not slot.newest.state.is_failure):
        return True
    return version_in_use(slot.tasks) > 0 and tracker_of(slot.newest).crashes < CRASH_LOOP_EXITS
