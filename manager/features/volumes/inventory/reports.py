"""Apply one node's inventory to the records (pure). moved_volumes.py then compares the nodes with each other.

A node gets no assignments before this, so it still has the containers of the tasks that the store does not know. They
show which slot has used which volume, and they have the replicas' files.
"""

import posixpath
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_data import may_hold_data
from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.common.rules.tasks.servers import has_served
from pyswarm.common.rules.tasks.slot_history import age_key
from pyswarm.common.rules.tasks.task_ends import has_exited
from pyswarm.common.specs.storage.replica_volumes import can_name, identify_replica_volume
from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.common.values.object_name import is_object_name
from pyswarm.common.values.volume_name import is_volume_name
from pyswarm.manager.core.orchestrator.named_volumes import add_mounts
from pyswarm.manager.core.tasks.keeps import names_volumes
from pyswarm.manager.core.tasks.network_support import addressed_network_ids
from pyswarm.manager.core.tasks.task_data import name_on_node
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.inventories import writes_outside_volumes
from pyswarm.manager.core.volumes.location_draft import DraftLocation, LocationDraft
from pyswarm.manager.core.volumes.locations import keeps_data, locations_of_volume, locations_on
from pyswarm.manager.features.volumes.inventory.job_runs import follow_reported_runs
from pyswarm.manager.features.volumes.inventory.outdated_tasks import OutdatedTasks, stopped_for_restore
from pyswarm.manager.store.changes import Change, Create, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.attempts import EarlierAttempts
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Presence, Storage, StorageKind, UseState
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import ContainerStatus, Node, Service, Task, TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import Volume


def record_inventory(snapshot: Snapshot, node_id: str, report: pb.NodeStorageReport) -> Plan:
    """Return the writes for a report. Applying a report twice changes nothing."""
    node = snapshot.node(node_id)
    return Plan() if node is None else _Comparison(snapshot, node, report).plan()


class _Comparison:
    def __init__(self, snapshot: Snapshot, node: Node, report: pb.NodeStorageReport) -> None:
        self._snapshot, self._node, self._report = snapshot, node, report
        self._draft = LocationDraft(snapshot)
        self._outdated = OutdatedTasks(snapshot)
        self._adopted: list[Task] = []
        self._volumes = {entry.volume.name: entry for entry in report.volumes}
        self._copies: dict[str, DraftLocation] = {}
        """The node's copies that exist, by their name there."""

    def plan(self) -> Plan:
        for location in locations_on(self._snapshot, self._node.id):
            if location.storage.kind is StorageKind.VOLUME and not has_placeholder(location.name_on_node):
                self._check_record(location)

        for reported in _newest_of_each_slot(self._report.inventory.tasks):
            if self._snapshot.task(reported.id) is None:
                self._record_unknown_task(reported)

        for name, entry in self._volumes.items():
            # A standalone container's volume is none of the managers' business.
            is_standalone = entry.volume.containers and not entry.service_ids
            if name not in self._copies and not is_standalone:
                self._record_unused_volume(entry.volume)

        runs: Iterable[Change] = ()
        if self._report.HasField("inventory"):
            self._stop_absent_tasks()
            runs = follow_reported_runs(self._snapshot, self._node.id, self._report.inventory)

        changes = (*self._draft.changes(), *self._outdated.changes(), *map(Create, self._adopted), *self._new_mounts())
        return Plan((*changes, *runs), why=f"node {node_name(self._node)} has reported its volumes and tasks")

    def _check_record(self, location: DataLocation) -> None:
        copy = self._draft.at(location.storage, location.node_id)
        is_present = location.name_on_node in self._volumes
        if is_present:
            self._copies[location.name_on_node] = copy
        if location.presence is not Presence.UNCONFIRMED:
            return

        copy.record = replace(copy.record, presence=Presence.UNSET if is_present else Presence.MISSING)
        if not is_present:
            for use in location.tasks:
                self._outdated.stop(use.task_id)
            copy.tasks.clear()

    def _record_unknown_task(self, reported: pb.NodeTask) -> None:
        service = self._snapshot.service_by_name(reported.service_name)
        known = [] if service is None else self._tasks_of_slot(service, reported.slot)
        last_start = max((task.status.running_at for task in known), default=0.0)
        if reported.started_at <= last_start:
            return  # the managers deleted it while this node was away

        is_replica = service is not None and not service.spec.mode.is_job
        is_job = service is not None and not is_replica
        use = DataUse(reported.service_name, reported.slot, reported.service_id, is_job=is_job, has_run=True)
        record = partial(self._record_use, is_latest=last_start > 0, is_running=reported.is_running)
        for name, is_written in reported.volumes.items():
            if (copy := self._copy_for(name, service, reported.slot)) is not None:
                identity = self._identify(name)
                replica_volume = None if identity is None else identity[2]
                record(copy, replace(use, is_read_only=not is_written, replica_volume=replica_volume))
                self._keep_until_deployed(copy, use)

        folders = self._written_folders(service, reported)
        for folder in folders:
            record(self._draft.at(folder, self._node.id), use)

        if service is not None and is_replica and known and (reported.keeps_files or reported.volumes or folders):
            self._adopt(service, reported, known)

    def _written_folders(self, service: Service | None, reported: pb.NodeTask) -> list[Storage]:
        """A global service's folders have no records."""
        mounted = () if service is None else self._draft.mounts.of_slot(service, reported.slot)
        known = {name_on_node(each.name, self._node): each for each in mounted if each.kind is StorageKind.FOLDER}
        paths = dict.fromkeys(map(posixpath.normpath, reported.written_paths if reported.slot else ()))
        return [
            known.get(path, Storage(path, StorageKind.FOLDER, reported.stack))
            for path in paths
            if may_hold_data(path) and not has_placeholder(path)
        ]

    def _tasks_of_slot(self, service: Service, slot: int) -> list[Task]:
        tasks = self._snapshot.tasks_of_service(service.id)
        in_slot = (task for task in tasks if task.slot == slot and (slot or task.node_id == self._node.id))
        return sorted((task for task in in_slot if task.desired_state < TaskState.REMOVE), key=age_key)

    def _copy_for(self, name: str, service: Service | None, slot: int) -> DraftLocation | None:
        """Return the node's copy of a volume that a slot has mounted; None if it is no plain `local` volume."""
        if name not in self._copies and name in self._volumes and self._is_local(self._volumes[name].volume):
            mounted = () if service is None else self._draft.mounts.of_slot(service, slot)
            matches = (storage for storage in mounted if name_on_node(storage.name, self._node) == name)
            storage = next(matches, Storage(name))
            if storage.kind is StorageKind.VOLUME:
                self._add_copy(storage, self._volumes[name].volume)
        return self._copies.get(name)

    def _record_use(self, copy: DraftLocation, use: DataUse, *, is_latest: bool, is_running: bool) -> None:
        """Give a slot this copy. If it has others too and nothing shows which is the latest, the user chooses."""
        slot = use.service_name, use.slot
        if slot in copy.slots and copy.slots[slot].state is not UseState.LEFT and not is_latest:
            return

        rivals = list(self._other_copies_of_slot(copy, use))
        has_current_rival = any(rival.slots[slot].state is UseState.CURRENT for rival in rivals)
        if is_latest or not use.slot or (is_running and not has_current_rival):
            own_state, rival_state = UseState.CURRENT, UseState.LEFT
        elif has_current_rival and not is_running:
            copy.put_slot(use, UseState.LEFT)
            return
        else:
            own_state = rival_state = UseState.UNCERTAIN

        copy.put_slot(use, own_state)
        for rival in rivals:
            rival.put_slot(rival.slots[slot], rival_state)
            rival.tasks = {id: other for id, other in rival.tasks.items() if (other.service_name, other.slot) != slot}

    def _other_copies_of_slot(self, copy: DraftLocation, use: DataUse) -> Iterator[DraftLocation]:
        """A global service has a slot on each node, all with the number 0."""
        for record in self._snapshot.found_by(DataLocation, "base", copy.record.storage.key) if use.slot else ():
            other = self._draft.at(record.storage, record.node_id)
            listed = other.slots.get((use.service_name, use.slot))
            if other is not copy and listed is not None and listed.state is not UseState.LEFT:
                yield other

    def _adopt(self, service: Service, reported: pb.NodeTask, known: Sequence[Task]) -> None:
        """Store the task as its slot's newest, so that the next one continues with its files.

        It cannot keep running, because the spec that it was created from may be lost.
        """
        newest, live = known[-1], [task for task in known if task.is_live]
        state = TaskState.RUNNING if reported.is_running else TaskState.SHUTDOWN
        task = Task(
            reported.id,
            service_id=service.id,
            slot=reported.slot,
            node_id=self._node.id,
            spec_version=newest.spec_version,
            status=TaskStatus(state, reported.started_at, running_at=reported.started_at),
            desired_state=TaskState.SHUTDOWN,
            why="its node reported it after the managers were restored",
            stop_why=newest.stop_why,
            stop_reason=newest.stop_reason,
            attempt=newest.attempt + 1,
            keeps_files=reported.keeps_files,
            sets_files_aside=newest.sets_files_aside,
        )
        if newest.identity is not None and (revision := self._snapshot.revision_of(newest)) is not None:
            # Its successor must not get these addresses before it has stopped.
            network_ids, addresses = addressed_network_ids(revision.task_template.networks), newest.identity.addresses
            if all(id in addresses for id in network_ids):
                task = replace(task, identity=newest.identity, addresses=tuple(addresses[id] for id in network_ids))

        had_ended = not live and has_exited(newest)
        if had_ended and not reported.is_running:
            task = _as_exited(task, reported, newest)
        elif had_ended or live:
            task = stopped_for_restore(task)
        self._adopted.append(task)
        for other in live:
            self._outdated.stop(other.id)

    def _record_unused_volume(self, volume: Volume) -> None:
        """Record it as a restore would. Where the records know other data of that name, that stays the volume."""
        if not self._is_local(volume):
            return
        others = locations_of_volume(self._snapshot, volume.name)
        if any(other.storage.kind is StorageKind.SHARED_VOLUME for other in others):
            return
        is_known = any(use.service_name or not other.presence.is_found for other in others for use in other.uses)
        copy = self._add_copy(Storage(volume.name), volume)
        if (identity := self._identify(volume.name)) is None:
            copy.put_slot(DataUse(), UseState.OUTLIVED if is_known else UseState.CURRENT)
            return

        service_name, slot, replica_volume = identity
        use = DataUse(service_name, slot, has_run=True, replica_volume=replica_volume)
        self._record_use(copy, use, is_latest=False, is_running=False)
        self._keep_until_deployed(copy, use)

    def _keep_until_deployed(self, copy: DraftLocation, use: DataUse) -> None:
        """A prune would otherwise take the volume for one that a removed service has left."""
        listed = copy.slots[use.service_name, use.slot]
        if not self._draft.is_deployed(copy, listed):
            copy.put_slot(replace(listed, awaits_deploy=True), listed.state)

    def _identify(self, name: str) -> tuple[str, int, ReplicaVolume] | None:
        return identify_replica_volume(name, self._volumes[name].volume.labels)

    def _new_mounts(self) -> Iterator[Change]:
        """A service that exists already gets its anonymous volumes now. Any other does when it is deployed."""
        by_service: defaultdict[str, list[ReplicaVolume]] = defaultdict(list)
        for service_name, slot, volume in filter(None, map(self._identify, self._copies)):
            service = self._snapshot.service_by_name(service_name)
            if (
                service is None
                or not names_volumes(self._snapshot, service)
                or bool(slot) == service.spec.mode.is_per_node
            ):
                continue
            if can_name(service.spec.task_template, volume):
                by_service[service.id].append(volume)

        for service in filter(None, map(self._snapshot.service, by_service)):
            yield from add_mounts(self._snapshot, service, by_service[service.id])

    def _add_copy(self, storage: Storage, volume: Volume) -> DraftLocation:
        recorded = (other for other in locations_of_volume(self._snapshot, volume.name) if not other.presence.is_found)
        if any(volume.created_at < other.created_at for other in recorded):
            presence = Presence.LEFTOVER
        else:
            presence = Presence.ARRIVED if volume.created_at >= self._node.created_at else Presence.BROUGHT

        copy = self._copies[volume.name] = self._draft.at(storage, self._node.id)
        copy.record = replace(copy.record, presence=presence)
        return copy

    def _is_local(self, volume: Volume) -> bool:
        is_directory = volume.driver in ("", LOCAL) and not volume.anonymous
        is_mounted = volume.name in self._report.inventory.mounted_volumes
        is_converted = find_cluster_volume(self._snapshot, volume.name) is not None
        return is_directory and is_volume_name(volume.name) and not is_mounted and not is_converted

    def _stop_absent_tasks(self) -> None:
        """The node would start them afresh, although their slot's latest data may be on another node."""
        present = {task.id for task in self._report.inventory.tasks}
        for task in self._snapshot.tasks_of_node(self._node.id):
            is_on_node = TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
            if is_on_node and task.id not in present and self._has_data(task):
                self._outdated.stop(task.id)

    def _has_data(self, task: Task) -> bool:
        service, revision = self._snapshot.service(task.service_id), self._snapshot.revision_of(task)
        has_volumes = revision is not None and keeps_data(revision.task_template)
        return task.keeps_files or has_volumes or (service is not None and writes_outside_volumes(service))


def _as_exited(task: Task, reported: pb.NodeTask, predecessor: Task) -> Task:
    """It is still wanted, so that the restart policy decides on it as on any task that has just ended."""
    status = replace(
        task.status,
        state=TaskState.FAILED if reported.error else TaskState.COMPLETE,
        err=reported.error,
        container_status=ContainerStatus(reported.id, exit_code=reported.exit_code),
        has_served=has_served(predecessor),
    )
    earlier = EarlierAttempts(tracker=tracker_of(predecessor))
    return replace(task, status=status, desired_state=TaskState.RUNNING, stop_why="", stop_reason=None, earlier=earlier)


def _newest_of_each_slot(tasks: Iterable[pb.NodeTask]) -> list[pb.NodeTask]:
    by_slot: defaultdict[tuple[str, int], list[pb.NodeTask]] = defaultdict(list)
    for task in tasks:
        if task.started_at and is_object_name(task.id) and is_object_name(task.service_name):
            by_slot[task.service_name, task.slot].append(task)
    return [max(of_slot, key=lambda task: (task.is_running, task.started_at)) for of_slot in by_slot.values()]
