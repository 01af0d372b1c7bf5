"""Keep the `DataLocation` records of a service's volumes and host paths up to date with its tasks (pure).

A task is listed in a record from its assignment until its end, and the dispatcher does not send it before that. Once it
may have written, its slot is listed too, and stays. See docs/contributing/design/data-locations.md.
"""

from collections import defaultdict
from collections.abc import Collection
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import has_used, may_have_written
from pyswarm.manager.core.volumes.location_draft import DraftLocation, LocationDraft
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Presence, Storage, StorageKind, UseState
from pyswarm.proto.model.objects import Service, Task, TaskStatus
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import TaskState


class _ListedTask(NamedTuple):
    task: Task
    use: DataUse
    copy: DraftLocation


def record_data_locations(snapshot: Snapshot, service_id: str) -> tuple[Change, ...]:
    """Return the writes for a service, which may have been removed. They must precede the deletion of its tasks."""
    revisions = snapshot.revisions_of_service(service_id)
    if not revisions:
        return ()

    name = revisions[-1].service_name
    has_mounts = any(mounts_of(revision.task_template) for revision in revisions)
    if not has_mounts and not snapshot.ids_by(DataLocation, "service", name):
        return ()
    return _Recorder(snapshot, name).changes()


class _Recorder:
    """Works by the service's name, so that a re-created service continues the records of the removed one."""

    def __init__(self, snapshot: Snapshot, service_name: str) -> None:
        self._snapshot, self._name = snapshot, service_name
        self._service = snapshot.service_by_name(service_name)
        self._draft = LocationDraft(snapshot)
        records = snapshot.found_by(DataLocation, "service", service_name)
        self._copies = {record.id: self._draft.at(record.storage, record.node_id) for record in records}
        self._to_compare: dict[Storage, None] = {}
        """The storage of which a copy may have been outlived."""

    def changes(self) -> tuple[Change, ...]:
        if self._service is not None:
            self._list_assigned_tasks(self._service)

        tasks_by_slot: defaultdict[object, list[_ListedTask]] = defaultdict(list)
        copies_by_slot: defaultdict[object, list[DraftLocation]] = defaultdict(list)
        for copy in self._copies.values():
            self._record_folder_reports(copy)
            for listed in self._listed_tasks(copy):
                tasks_by_slot[_slot_key(copy, listed.use)].append(listed)
            for use in self._own(copy.slots.values()):
                copies_by_slot[_slot_key(copy, use)].append(copy)
        for key, tasks in tasks_by_slot.items():
            self._record_progress(tasks, copies_by_slot[key])

        for copy in self._copies.values():
            self._record_idle_slots(copy)
        for storage in self._to_compare:
            self._draft.mark_outlived(storage)
        return self._draft.changes()

    def _list_assigned_tasks(self, service: Service) -> None:
        for task in self._snapshot.tasks_of_service(service.id):
            # A lost node gets no assignments, and its volumes may have been restored elsewhere.
            if not task.is_live or task.state < TaskState.ASSIGNED or is_lost(self._snapshot.node(task.node_id)):
                continue
            for storage, use in self._draft.mounts.of_task(task):
                copy = self._draft.at(storage, task.node_id)
                copy.tasks.setdefault(task.id, use)
                self._copies[copy.record.id] = copy

    def _listed_tasks(self, copy: DraftLocation) -> list[_ListedTask]:
        """A task that was deleted before its node reported its end counts as orphaned."""
        listed = []
        for use in self._own(copy.tasks.values()):
            task = self._snapshot.task(use.task_id) or Task(use.task_id, status=TaskStatus(TaskState.ORPHANED))
            listed.append(_ListedTask(task, use, copy))
        return listed

    def _record_progress(self, tasks: list[_ListedTask], copies: list[DraftLocation]) -> None:
        """Apply what the tasks of one slot have done with one storage. `copies` are those that list the slot."""
        # Oldest first, and live tasks last: the slot continues on the copy of the last task that has used one.
        tasks.sort(key=lambda listed: (listed.task.is_live, listed.task.job_iteration, listed.task.attempt))
        latest = None
        for task, use, copy in tasks:
            storage = copy.record.storage
            if _is_new_on(copy, use) and may_have_written(task, storage):
                _list_slot(copy, use, copies)
            if has_used(task, storage) and (task.is_live or not use.has_run):
                latest = _ListedTask(task, replace(use, has_run=True), copy)
                copy.tasks[task.id] = latest.use
                if not use.has_run and not copy.record.presence.is_found:
                    copy.record = replace(copy.record, presence=Presence.UNSET)  # the node evidently has the copy
        if latest is not None:
            self._continue_on(latest.copy, latest.use, copies)

        # Take the tasks off the records that no longer need them.
        for task, use, copy in tasks:
            # A lost node may report much later that such a task ran. That must not bring the slot back.
            is_overtaken = latest is not None and copy is not latest.copy and not task.is_live
            if task.state.is_terminal:
                del copy.tasks[task.id]
            elif is_overtaken:
                del copy.tasks[task.id]
                copy.put_slot(use, UseState.LEFT)

    def _continue_on(self, copy: DraftLocation, use: DataUse, copies: Collection[DraftLocation]) -> None:
        """Make `copy` the slot's data, and supersede its others."""
        slot = use.service_name, use.slot
        previous = copy.slots[slot]
        for other in copies:
            other.put_slot(other.slots[slot], UseState.LEFT)
        copy.put_slot(replace(use, is_read_only=use.is_read_only and previous.is_read_only), UseState.CURRENT)

        if previous != copy.slots[slot]:
            self._to_compare[copy.record.storage] = None
        if previous.state is UseState.LEFT and self._service is not None and not use.is_job:
            # It has taken over the copy of a slot that was scaled away, which must not return as a second writer.
            for other_use in self._own(copy.slots.values()):
                if other_use.slot != use.slot and other_use.slot not in self._draft.slot_keys(self._service):
                    copy.put_slot(other_use, UseState.LEFT)

    def _record_idle_slots(self, copy: DraftLocation) -> None:
        storage, service = copy.record.storage, self._service
        for use in self._own(copy.slots.values()):
            if use.awaits_deploy and self._draft.is_deployed(copy, use):
                use = replace(use, awaits_deploy=False)
                copy.put_slot(use, use.state)
            if service is not None and storage not in self._draft.mounts.of_slot(service, use.slot):
                copy.put_slot(replace(use, was_unmounted=True), use.state)
            is_current_writer = use.state is UseState.CURRENT and not use.is_read_only
            if is_current_writer and not self._draft.is_replica(copy, use):
                self._to_compare[storage] = None

    def _record_folder_reports(self, copy: DraftLocation) -> None:
        """The newest report counts, whichever service made it: one may empty what another has filled."""
        if copy.record.storage.kind is not StorageKind.FOLDER:
            return
        tasks = filter(None, map(self._snapshot.task, copy.tasks))
        for task in sorted(tasks, key=lambda task: (task.is_live, task.version)):
            for report in task.status.folders:
                record = copy.record
                if report.path == record.name_on_node:
                    state = report.state or record.folder_state
                    is_created = report.is_created or record.is_created
                    disk_id = report.disk_id if report.state else record.disk_id
                    copy.record = replace(record, folder_state=state, is_created=is_created, disk_id=disk_id)

    def _own(self, uses: Collection[DataUse]) -> list[DataUse]:
        return [use for use in uses if use.service_name == self._name]


def _is_new_on(copy: DraftLocation, use: DataUse) -> bool:
    """Whether a task's slot is not listed on the copy, or had left it and returns with a task that has yet to run."""
    listed = copy.slots.get((use.service_name, use.slot))
    return listed is None or (listed.state is UseState.LEFT and not use.has_run)


def _list_slot(copy: DraftLocation, use: DataUse, copies: list[DraftLocation]) -> None:
    """List a slot on `copy`, and add that to the slot's `copies`."""
    # A task that has yet to run does not take its slot away from the data that it had.
    has_other_copy = any(other.slots[use.service_name, use.slot].state is not UseState.LEFT for other in copies)
    copy.put_slot(use, UseState.LEFT if has_other_copy else UseState.CURRENT)
    copies.append(copy)


def _slot_key(copy: DraftLocation, use: DataUse) -> tuple[Storage, int | str]:
    return copy.record.storage, use.slot or copy.record.node_id
