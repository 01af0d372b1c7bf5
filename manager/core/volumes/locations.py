"""Which nodes have data in a named volume, whichever service wrote it (pure except for its cache).

The evidence is the `VolumeHome` records and the tasks that mount the volume, both found through indexes of the store,
and corrected for moves and restores (`relocation.py`).
Whether a task then goes to such a node, or waits for it, is decided in `scheduler/mounts/placement.py`. The predicates
on a task's mounts are here, so that the dispatcher can use them without importing the scheduler.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import IntEnum
from heapq import nsmallest
from typing import NamedTuple

from pyswarm.common.rules.mount_claims import slot_values
from pyswarm.common.specs.volume_options import (
    VOLUMES_OF_LABEL,
    is_cluster_mount,
    is_named_volume,
    is_node_local_volume,
)
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.manager.core.volumes.relocation import data_node, placed_at, relocated_volumes, relocation_of
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Service, Task, VolumeHome
from pyswarm.proto.model.spec import Mount, TaskSpec, mounts_of
from pyswarm.proto.model.states import TaskState, VolumePolicy

NAMES_MAX = 3
"""The maximum number of nodes that a message lists by name."""


class Evidence(IntEnum):
    """Why a node is thought to have a volume's data. Only the nodes with the strongest evidence count."""

    READER = 1
    """A task has mounted it read-only there."""
    PAST_WRITER = 2
    """A job, a move, a restore, or a slot or service that no longer uses the volume, has written it there."""
    OWNER = 3
    """A slot of a long-running service writes it there."""


class Location(NamedTuple):
    """`node_names` has the nodes' names by id, because a node may have been removed since."""

    evidence: Evidence
    node_names: dict[str, str]


class VolumeLocations:
    """Looks each volume up once, however many tasks ask for it."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self._cache: dict[str, Location | None] = {}
        self._tasks: dict[str, Mapping[str, list[Task]]] = {}
        self.groups: object = None
        """The cache of scheduler/mounts/single_node.py, which is valid for as long as this one."""
        self.booked_nodes: dict[str, str] = {}
        """By service id, the node of the last task that `add` has counted."""

    def of(self, volume: str) -> Location | None:
        """Return where a volume has data, or None if no service is known to have used it."""
        if volume not in self._cache:
            self._cache[volume] = None
            for evidence, node_id, name in self._evidence(volume):
                self._record(volume, evidence, node_id, name)
        return self._cache[volume]

    def all_nodes(self, volume: str) -> dict[str, str]:
        """Return the names, by id, of all nodes that are known to have the volume, however weak the evidence."""
        names: dict[str, str] = {}
        for _, node_id, name in self._evidence(volume):
            if (node := data_node(self.snapshot, node_id)) is not None:
                names[node.id] = node.spec.name or node.description.hostname
            else:
                names[node_id] = name or names.get(node_id, node_id)
        return names

    def add(self, task: Task, node_id: str, revision: Revision) -> list[str]:
        """Count a task that was placed after the snapshot was taken; return the volumes that got a new node."""
        service, changed = self.snapshot.service(task.service_id), []
        self.booked_nodes[task.service_id] = node_id
        for volume, is_written in local_volumes(revision.task_template, revision.service_name, task.slot).items():
            self.of(volume)
            if self._record(volume, _evidence_of(service, volume, task.slot, was_written=is_written), node_id, ""):
                changed.append(volume)
        return changed

    def _record(self, volume: str, evidence: Evidence, node_id: str, name: str) -> bool:
        node = data_node(self.snapshot, node_id)
        if node is not None:
            node_id, name = node.id, node.spec.name or node.description.hostname
        location = self._cache[volume]
        if location is None or evidence > location.evidence:
            location = self._cache[volume] = Location(evidence, {})
        if evidence < location.evidence or node_id in location.node_names:
            return False
        location.node_names[node_id] = name or node_id
        return True

    def _evidence(self, volume: str) -> Iterator[tuple[Evidence, str, str]]:
        snapshot = self.snapshot
        records = {record.id: record for record in snapshot.found_by(VolumeHome, "volume", volume)}
        service_ids = {revision.service_id for revision in snapshot.found_by(Revision, "volume", volume)}
        service_ids |= {owner.id for id in records if (owner := snapshot.service_by_name(id.rpartition(".")[0]))}
        live_service_ids: set[str] = set()
        for service_id in sorted(service_ids):
            service = snapshot.service(service_id)
            for task in self._last_tasks(service_id).get(volume, ()):
                revision = snapshot.revision_of(task)
                assert revision is not None, "the task's volumes were read from its revision"
                is_written = _named_volumes(revision, task.slot)[volume]
                owner = service if task.desired_state < TaskState.REMOVE else None
                # The task is at least as recent as the record of its slot.
                record = records.pop(f"{revision.service_name}.{task.slot}", None)
                name = record.hostname if record is not None and record.node_id == task.node_id else ""
                evidence = _evidence_of(owner, volume, task.slot, was_written=is_written)
                yield evidence, *self._current_node(volume, task.node_id, name, placed_at(task))
                if owner is not None:
                    live_service_ids.add(owner.id)
        for record in records.values():
            service_name, _, slot = record.id.rpartition(".")
            service = snapshot.service_by_name(service_name)
            evidence = _evidence_of(service, volume, int(slot))
            if service is not None and service.id in live_service_ids:
                evidence = min(evidence, Evidence.PAST_WRITER)  # this slot was scaled away
            yield evidence, *self._current_node(volume, record.node_id, record.hostname, record.updated_at)
        for relocated in relocated_volumes(snapshot, volume):
            yield Evidence.PAST_WRITER, relocated.node_id, relocated.node_name

    def _current_node(self, volume: str, node_id: str, name: str, used_at: float) -> tuple[str, str]:
        relocation = relocation_of(self.snapshot, volume, node_id, used_at=used_at)
        return (node_id, name) if relocation is None else (relocation.node_id, relocation.node_name)

    def _last_tasks(self, service_id: str) -> Mapping[str, list[Task]]:
        """Return, by volume, the newest task of each slot that has run with it or is about to."""
        if service_id not in self._tasks:
            newest: dict[tuple[str, int | str], Task] = {}
            for task in self.snapshot.tasks_of_service(service_id):
                is_starting = task.is_live and task.state >= TaskState.ASSIGNED
                has_volumes = has_run(task) or is_starting or has_seeded(self.snapshot, task)
                if has_volumes and (revision := self.snapshot.revision_of(task)) is not None:
                    for volume in _named_volumes(revision, task.slot):
                        newest[volume, task.slot or task.node_id] = task
            by_volume: dict[str, list[Task]] = {}
            for (volume, _), task in newest.items():
                by_volume.setdefault(volume, []).append(task)
            self._tasks[service_id] = by_volume
        return self._tasks[service_id]


def local_volumes(template: TaskSpec, service_name: str, slot: int) -> dict[str, bool]:
    """Return the names of the node-local volumes of a slot, and whether each is mounted for writing.

    A volume that is named after one task, or after the service's id, cannot be shared and is left out.
    """
    return _writability(filter(is_node_local_volume, mounts_of(template)), service_name, slot)


def _named_volumes(revision: Revision, slot: int) -> dict[str, bool]:
    """Like `local_volumes`, plus plugin volumes: mounted by name only, they are empty on a node that never had them."""
    mounts = [mount for mount in mounts_of(revision.task_template) if not is_cluster_mount(mount)]
    return _writability(filter(is_named_volume, mounts), revision.service_name, slot)


def _writability(mounts: Iterable[Mount], service_name: str, slot: int) -> dict[str, bool]:
    volumes: dict[str, bool] = {}
    for mount in mounts:
        name = expand_placeholders(mount.source, slot_values(service_name, slot))
        if not any(placeholder in name for placeholder in (".Task.ID", ".Task.Name", ".Service.ID")):
            volumes[name] = volumes.get(name, False) or not mount.read_only
    return volumes


def volume_location_id(service_name: str, slot: int) -> str:
    """Return the id of a slot's `VolumeHome`. It is based on the service's name, so it survives re-creation."""
    return f"{service_name}.{slot}"


def has_run(task: Task) -> bool:
    """Whether a task has run. A short job may complete without a manager ever seeing it in RUNNING."""
    return bool(task.node_id) and (task.status.running_at > 0 or task.state in (TaskState.RUNNING, TaskState.COMPLETE))


def has_seeded(snapshot: Snapshot, task: Task) -> bool:
    """Whether a task has filled its volumes from seed images, as it does when its containers are created.

    A one-off task counts too: it may write a new volume and fail before a manager has seen it running.
    """
    has_containers = task.state is TaskState.FAILED or task.status.container_status is not None
    revision = snapshot.revision_of(task) if task.node_id and has_containers else None
    template = TaskSpec() if revision is None else revision.task_template
    return template.one_off is not None or any(mount.seed_image for mount in mounts_of(template))


def reattach_command(removed_node_id: str, node: str) -> str:
    """Return the command that records that `node` has the volumes of a removed node."""
    return f"pyswarm node update --label-add {VOLUMES_OF_LABEL}{removed_node_id}=true {node}"


def _evidence_of(service: Service | None, volume: str, slot: int, *, was_written: bool | None = None) -> Evidence:
    """`was_written` is None for a `VolumeHome`, which does not record how the volume was mounted."""
    writes = None if service is None else local_volumes(service.spec.task_template, service.spec.name, slot).get(volume)
    if was_written is False or (was_written is None and writes is False):
        return Evidence.READER
    return Evidence.OWNER if service is not None and writes and not service.spec.mode.is_job else Evidence.PAST_WRITER


def keeps_data(template: TaskSpec) -> bool:
    """Whether tasks leave data on their node for later tasks. An anonymous volume is removed with its container."""
    mounts = mounts_of(template)  # most tasks have none, and this runs for every group of tasks
    return bool(mounts) and any(map(is_node_local_volume, mounts))


def follows_volumes(template: TaskSpec) -> bool:
    """Whether `local` or `cluster` volumes determine the node of such a task."""
    mounts = mounts_of(template)
    return bool(mounts) and any(is_node_local_volume(mount) or is_cluster_mount(mount) for mount in mounts)


def volumes_of(template: TaskSpec) -> frozenset[str]:
    """Return the names of the volumes in which tasks leave data."""
    return frozenset([mount.source for mount in mounts_of(template) if is_node_local_volume(mount)])


def written_directories(template: TaskSpec) -> frozenset[str]:
    """Return the names of the volumes that tasks write, and that are plain directories of their node."""
    mounts = (mount for mount in mounts_of(template) if is_node_local_volume(mount) and not mount.read_only)
    return frozenset([mount.source for mount in mounts if mount.volume is None or not mount.volume.options])


def waits_for_data(snapshot: Snapshot, service: Service | None) -> bool:
    """Whether a service's tasks wait for their data, which requires that all managers support volume policies."""
    is_supported = can_store(snapshot, "ServiceSpec.volume_policy")
    return is_supported and (service is None or service.spec.volume_policy is not VolumePolicy.EMPTY)


def is_pinned_to_data(snapshot: Snapshot, service: Service | None) -> bool:
    """Whether a service's tasks wait for the node with their volumes. Global tasks are bound to a node anyway."""
    return (
        service is not None
        and waits_for_data(snapshot, service)
        and not service.spec.mode.is_per_node
        and keeps_data(service.spec.task_template)
    )


def name_on_node(volume: str, node: Node | None) -> str:
    if node is None:
        return volume
    return expand_placeholders(volume, {".Node.ID": node.id, ".Node.Hostname": node.description.hostname})


def name_list(names: Collection[str]) -> str:
    first = nsmallest(NAMES_MAX, names)
    return " and ".join(first) + (f" and {len(names) - len(first)} more" if len(names) > len(first) else "")
