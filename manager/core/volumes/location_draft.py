"""Edit `DataLocation` records in memory, and return the writes that store the result (pure).

The rules for superseded copies are here. orchestrator/volume_records.py and relocation.py decide when they apply.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.tasks.task_data import MountReader, new_location
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage, StorageKind, UseState, location_id
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.states import TaskState

REMOVED_SERVICES_MAX: Final = 32
"""How many removed services a record names. Each `compose run` has a new name. The record itself stays."""


class DraftLocation:
    """A record being edited. `tasks` are by task id, and `slots` by service name and slot."""

    def __init__(self, record: DataLocation) -> None:
        self.record = record
        self.tasks = {use.task_id: use for use in record.tasks}
        self.slots = {(use.service_name, use.slot): use for use in record.slots}

    def put_slot(self, use: DataUse, state: UseState) -> None:
        self.slots[use.service_name, use.slot] = replace(use, task_id="", state=state)

    def finished(self) -> DataLocation:
        return replace(self.record, tasks=tuple(self.tasks.values()), slots=tuple(self.slots.values()))


class LocationDraft:
    def __init__(self, snapshot: Snapshot, records: Snapshot | None = None) -> None:
        """Pass `records` if the locations are not those of `snapshot`."""
        self._snapshot, self._records = snapshot, records or snapshot
        self._copies: defaultdict[Storage, dict[str, DraftLocation]] = defaultdict(dict)
        self.mounts = MountReader(snapshot)
        self._slot_keys: dict[str, set[int | str]] = {}

    def at(self, storage: Storage, node_id: str, known_node_name: str = "") -> DraftLocation:
        """Return a node's copy for editing. A record that ends up without tasks and slots is not stored."""
        copies = self._copies[storage]
        if node_id not in copies:
            stored = self._records.find(DataLocation, location_id(storage, node_id))
            copies[node_id] = DraftLocation(stored or new_location(self._snapshot, storage, node_id, known_node_name))
        return copies[node_id]

    def mark_outlived(self, storage: Storage) -> None:
        """While a replica writes one copy, supersede the copies that nothing needs any more."""
        if storage.kind is StorageKind.SHARED_VOLUME:
            return
        for record in self._records.found_by(DataLocation, "base", storage.key):
            self.at(storage, record.node_id)

        copies = self._copies[storage].values()
        idle = [copy for copy in copies if not any(self.is_replica(copy, use) for use in copy.slots.values())]
        if len(idle) == len(copies):
            return
        for copy in idle:
            if not self._has_live_task(copy.tasks):
                for use in [use for use in copy.slots.values() if use.state is not UseState.LEFT]:
                    copy.put_slot(use, UseState.OUTLIVED)

    def is_replica(self, copy: DraftLocation, use: DataUse) -> bool:
        """Whether a slot of a long-running service still exists, and its next task would write this copy."""
        service = self._snapshot.service(use.service_id)
        if service is None or use.is_job or use.state is not UseState.CURRENT:
            return False
        is_written = self.mounts.of_slot(service, use.slot).get(copy.record.storage, False)
        return is_written and (use.slot or copy.record.node_id) in self.slot_keys(service)

    def is_deployed(self, copy: DraftLocation, use: DataUse) -> bool:
        """Whether restored managers have a slot's service: it mounts the copy, or was created since the restore."""
        service, cluster = self._snapshot.service_by_name(use.service_name), self._snapshot.cluster
        if service is None or cluster is None:
            return False
        is_mounted = copy.record.storage in self.mounts.of_slot(service, use.slot)
        return is_mounted or service.created_at >= cluster.restored_at

    def slot_keys(self, service: Service) -> set[int | str]:
        if service.id not in self._slot_keys:
            self._slot_keys[service.id] = existing_slots(self._snapshot, service.id)
        return self._slot_keys[service.id]

    def changes(self) -> tuple[Change, ...]:
        changes: list[Change] = []
        for copy in (copy for copies in self._copies.values() for copy in copies.values()):
            stored, record = self._records.find(DataLocation, copy.record.id), copy.finished()
            if stored is None:
                changes += [Create(record)] if record.uses else []
            elif not record.uses:
                changes.append(Delete("location", record.id, record.version))
            elif record != stored:
                changes.append(Update(self._without_oldest_services(record)))
        return tuple(changes)

    def _has_live_task(self, task_ids: Iterable[str]) -> bool:
        return any(task is not None and task.is_live for task in map(self._snapshot.task, task_ids))

    def _without_oldest_services(self, record: DataLocation) -> DataLocation:
        if len(record.slots) <= REMOVED_SERVICES_MAX:
            return record
        least_needed_first = sorted(record.slots, key=lambda use: (not use.is_read_only, not use.is_job))
        names = dict.fromkeys(use.service_name for use in least_needed_first if use.service_name)
        removed = [name for name in names if self._snapshot.service_by_name(name) is None]
        forgotten = set(removed[:-REMOVED_SERVICES_MAX])
        return replace(record, slots=tuple(use for use in record.slots if use.service_name not in forgotten))


def existing_slots(snapshot: Snapshot, service_id: str) -> set[int | str]:
    """Return the slots that have not been scaled away. Those of a global service are node ids."""
    tasks = snapshot.tasks_by_id(service_id).values()
    return {task.slot or task.node_id for task in tasks if task.desired_state < TaskState.REMOVE}
