"""Find where the data of an unusable volume survives, and give recovery advice, safest source first (pure).

Every message that tells a user how to get a volume's data back takes its text from here, for both drivers. The order
is: steps that lose no write; then the standby, retained copies and backups, newest data first.
Which node a slot's data is on is decided in core/volumes/locations.py.
"""

from collections.abc import Iterable, Iterator
from enum import Enum
from functools import cached_property, lru_cache
from itertools import takewhile
from math import inf
from typing import Final, NamedTuple

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.tasks.task_waits import lost_volumes
from pyswarm.common.values.human import utc_time
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.core.volumes.cluster_state import cluster_of, has_failed_primary, with_cluster
from pyswarm.manager.core.volumes.copies import is_replaced_data, was_left_by_move
from pyswarm.manager.core.volumes.inventories import inventory_remedies, other_places
from pyswarm.manager.core.volumes.locations import NAMES_MAX, reattach_command
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.volumes import (
    Backup,
    BackupTarget,
    CopyState,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    VolumeCopy,
    VolumeOperation,
)

_LATEST: Final = inf

_DETECTION_SECONDS = 60.0
"""A machine can join again this long before its former node is marked down."""


class SourceKind(Enum):
    STANDBY = "standby"
    COPY = "saved copy"
    BACKUP = "backup"


class DataSource(NamedTuple):
    """Data from which a volume can continue. It has the writes up to `data_at`, and `advice` says how to use it.

    If `is_reachable` is false, its node has to come back first.
    """

    kind: SourceKind
    data_at: float
    advice: str
    is_reachable: bool = True


class DataProblem(NamedTuple):
    """`kind` is "unavailable" while the data may return by itself, otherwise "lost"."""

    kind: str
    message: str
    remedy: str


def local_data_problem(snapshot: Snapshot, volume: ManagedVolume) -> DataProblem | None:
    """Return why the data of a `local` volume cannot be used. cluster/problems.py does so for the other driver."""
    if volume.cluster is not None or not is_unusable(snapshot, volume):
        return None
    node, name, remedy = data_node(snapshot, volume.node_id), _node_label(volume), recovery_remedy(snapshot, volume)
    if node is None:
        return DataProblem("lost", f"its node {name} was removed", remedy)
    if is_lost(node):
        return DataProblem("unavailable", f"its node {name} is down", remedy)
    return DataProblem("lost", f"node {name} no longer has it", remedy)


def is_unusable(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    """Whether the volume's node is down or removed, or is known to lack the data or to be unable to open it."""
    if volume.cluster is not None:
        return has_failed_primary(snapshot, volume)
    node = data_node(snapshot, volume.node_id)
    return node is None or is_lost(node) or volume.name in _lookups(snapshot).lost_volumes_on(node.id)


def recovery_remedy(snapshot: Snapshot, volume: ManagedVolume) -> str:
    return " ".join(recovery_steps(snapshot, volume))


def recovery_steps(
    snapshot: Snapshot, volume: ManagedVolume, sources: Iterable[DataSource] | None = None
) -> tuple[str, ...]:
    """Return the ways to continue with an unusable volume, safest first. A caller may pass a subset of `sources`."""
    elsewhere = list(_steps_to_other_nodes(snapshot, volume))
    steps = [*_lossless_steps(snapshot, volume), *elsewhere]
    advice = [source.advice for source in (data_sources(snapshot, volume) if sources is None else sources)]
    if not advice:
        steps.append(_no_source_message(snapshot, volume))
    steps += [f"{'Or, for older data,' if index else 'Otherwise'} {text}." for index, text in enumerate(advice)]

    node = data_node(snapshot, volume.node_id)
    if volume.cluster is None and node is not None and not is_lost(node) and not elsewhere:
        steps.append(f"To start empty on purpose, run `pyswarm volume create {volume.name}` on node {node_name(node)}.")
    return tuple(steps)


def data_sources(snapshot: Snapshot, volume: ManagedVolume, *, standby_at: float | None = None) -> list[DataSource]:
    """Return the standby, the newest retained copies and the latest backup, newest first.

    Pass `standby_at`, the time of the standby's data, if a report has it. The stored time is only approximate.
    """
    sources = [*_standby_source(snapshot, volume, standby_at), *_copy_sources(snapshot, volume)]
    if (backup := _latest_backup(snapshot, volume)) is not None:
        is_newest = not any(source.is_reachable and source.data_at > backup.created_at for source in sources)
        if backup.id or is_newest:
            advice = _backup_advice(snapshot, volume, backup, is_newest=is_newest)
            sources.append(DataSource(SourceKind.BACKUP, backup.created_at, advice))
    return sorted(sources, key=lambda source: -source.data_at)


def newer_sources(sources: Iterable[DataSource], kind: SourceKind) -> list[DataSource]:
    """Return the reachable sources that are newer than the first one of `kind`. `sources` must be newest first."""
    return [source for source in takewhile(lambda s: s.kind is not kind, sources) if source.is_reachable]


def newer_than_standby(snapshot: Snapshot, volume: ManagedVolume) -> str:
    """Return advice on how to recover data that is newer than the standby's, or "" if there is none."""
    return next((source.advice for source in newer_sources(data_sources(snapshot, volume), SourceKind.STANDBY)), "")


def with_replica_time(volume: ManagedVolume, replicated_at: float) -> ManagedVolume:
    """Store the time of a reported replica if that changes the order of the sources, which few reports do."""
    times = [0.0, *(copy.created_at for copy in volume.copies), *(backup.created_at for backup in volume.backups[-1:])]
    changes_order = any(cluster_of(volume).replicated_at <= at < replicated_at for at in times)
    return with_cluster(volume, replicated_at=replicated_at) if changes_order else volume


def _lossless_steps(snapshot: Snapshot, volume: ManagedVolume) -> Iterator[str]:
    name, node, hostname = volume.name, data_node(snapshot, volume.node_id), _node_label(volume)
    for operation in snapshot.found_by(VolumeOperation, "volume", name):
        is_committed_move = operation.kind is OperationKind.MOVE and operation.phase is OperationPhase.ACTIVATING
        if is_committed_move and operation.destination_node_id == volume.node_id:
            command = f"pyswarm volume cancel {name}{_node_option(snapshot, volume)}"
            source = name_of_node(snapshot, operation.source_node_id)
            yield f"`{command}` gives the move up and returns to node {source}, which has every write."
    if node is not None and not is_lost(node):
        if volume.cluster is not None and not volume.cluster.is_missing:
            yield f"Run `pyswarm doctor` on node {hostname}, and repair what it reports: no write is lost then."
        else:
            yield f"If a disk of node {hostname} is only unmounted, mount it and reboot: no write is lost then."
        return
    if (newer := _rejoined_node(snapshot, hostname, node)) is not None:
        prefix = f"If node {hostname} is the same machine and has only joined again,"
        if node is not None:
            yield f"{prefix} no write is lost. Remove its former entry: `pyswarm node rm --force {node.id}`."
            return
        if volume.cluster is None:
            yield f"{prefix} no write is lost. Reattach its volumes: `{reattach_command(volume.node_id, newer.id)}`."
            return
    if node is not None:
        yield f"Bring node {hostname} back: no write is lost then."
        if node.status.has_left:
            yield (
                f"If node {hostname} is the same machine as one that has joined since it left, under any name, remove "
                f"its former entry: `pyswarm node rm --force {node.id}`."
            )
    elif volume.cluster is not None:
        yield f"If the disk of node {hostname} still exists, join that machine again: its volumes are recognized."
    else:
        yield (
            f"If node {hostname} joins again, or its volumes were copied, label the node that has them: "
            f"`{reattach_command(volume.node_id, 'NODE')}`."
        )


def _steps_to_other_nodes(snapshot: Snapshot, volume: ManagedVolume) -> Iterator[str]:
    """After a restore of the managers, the volume may be on another node than its record says."""
    unreported, copies = other_places(snapshot, volume.name, volume.node_id)
    yield from inventory_remedies(snapshot, unreported)

    recorded_node = snapshot.node(volume.node_id)
    for copy in copies[:NAMES_MAX]:
        fact = f"Node {copy.node_name} has a volume {volume.name}, which the restored managers did not know."
        if recorded_node is None:
            yield f"{fact} If that is the data, use it: `{reattach_command(volume.node_id, copy.node_id)}`."
        elif is_lost(recorded_node):
            removal = f"pyswarm node rm --force {volume.node_id}"
            yield f"{fact} If that is the data, and node {_node_label(volume)} is lost for good, run `{removal}`."
        else:
            yield (
                f"{fact} If that is the data, copy its files into a volume of that name on node {_node_label(volume)}. "
                f"If not, run `pyswarm volume rm --node {copy.node_name} {volume.name}`."
            )


def _rejoined_node(snapshot: Snapshot, name: str, old_node: Node | None) -> Node | None:
    """Return the only ready node with this name, if it may be the machine of `old_node`.

    Machines cloned from one template share a name, but they are nodes at the same time.
    """
    namesakes = _lookups(snapshot).ready_nodes.get(name, [])
    if len(namesakes) != 1:
        return None
    (node,) = namesakes
    if old_node is None:
        return node
    margin = _DETECTION_SECONDS if node.status.addr == old_node.status.addr else 0.0
    return node if node.created_at > max(old_node.created_at, old_node.status.changed_at - margin) else None


def _no_source_message(snapshot: Snapshot, volume: ManagedVolume) -> str:
    name = volume.name
    if volume.backups and _latest_backup(snapshot, volume) is None:
        target = volume.backups[-1].target or volume.policy.target
        return f"The backups of volume {name} are in target {target}, which was removed. Create it again to use them."
    if any(copy.state is CopyState.RETAINED and not is_lost(snapshot.node(copy.node_id)) for copy in volume.copies):
        return f"Volume {name} has only copies of replaced or unknown data: `pyswarm volume history {name}` lists them."
    return f"Volume {name} has no {'standby, ' if volume.cluster else ''}backup or saved copy to continue from."


def _standby_source(snapshot: Snapshot, volume: ManagedVolume, standby_at: float | None) -> Iterator[DataSource]:
    node = None if volume.cluster is None else snapshot.node(volume.cluster.standby_node_id)
    if node is None and standby_at is None:
        return
    if (device := cluster_of(volume).device) is not None and device.is_in_sync:
        standby_at = _LATEST
    elif standby_at is None:
        standby_at = cluster_of(volume).replicated_at
    elif node is None or is_lost(node):
        node = None  # the report came from a previous standby
    advice = f"`pyswarm volume failover {volume.name}` continues from the standby"
    if device is not None:
        advice += ", which was in sync" if device.is_in_sync else ", without the writes that it has missed"
    if node is None or not is_lost(node):
        is_new = standby_at <= cluster_of(volume).standby_since  # if so, the time belongs to a previous standby
        yield DataSource(SourceKind.STANDBY, standby_at, f"{advice}, if that is complete" if is_new else advice)
    elif standby_at:
        advice = f"bring node {node_name(node)} back, which has the standby"
        yield DataSource(SourceKind.STANDBY, standby_at, advice, is_reachable=False)


def _copy_sources(snapshot: Snapshot, volume: ManagedVolume) -> Iterator[DataSource]:
    """Yield the newest copy that can be restored now, and before it a newer one whose node is down."""
    has_unreachable = False
    for copy in sorted(filter(is_replaced_data, volume.copies), key=lambda copy: -copy.created_at):
        node = snapshot.node(copy.node_id)
        is_on_volume_node = copy.node_id == volume.node_id
        # If a healthy cluster volume was restored, the user meant to abandon its previous data.
        was_abandoned = volume.cluster is not None and not (copy.is_diverged or was_left_by_move(copy))
        if node is None or is_on_volume_node or was_abandoned or copy.state is CopyState.DISCARDING:
            continue
        subject = f"the copy on node {node_name(node)}, with the writes from before it was {copy.reason}"
        if not is_lost(node):
            command = f"pyswarm volume restore {volume.name} {copy.id}{_node_option(snapshot, volume)}"
            advice = f"`{command}` continues from {subject} at {utc_time(copy.created_at)}"
            yield DataSource(SourceKind.COPY, copy.created_at, advice)
            return
        if not has_unreachable:
            has_unreachable = True
            yield DataSource(
                SourceKind.COPY,
                copy.created_at,
                _unreachable_copy_advice(snapshot, volume, copy, node),
                is_reachable=False,
            )


def _unreachable_copy_advice(snapshot: Snapshot, volume: ManagedVolume, copy: VolumeCopy, node: Node) -> str:
    name, date = node_name(node), utc_time(copy.created_at)
    if _rejoined_node(snapshot, name, node) is None:
        return f"bring node {name} back, which has a copy of {date}"
    subject = f"if node {name} is the same machine and has only joined again,"
    if volume.cluster is None:  # unlike a pool, the new node does not report its copies
        return f"{subject} take the files of its copy {copy.id}, of {date}, from its data root"
    return f"{subject} `pyswarm node rm --force {node.id}` lets you restore its copy of {date}"


def _backup_advice(snapshot: Snapshot, volume: ManagedVolume, backup: Backup, *, is_newest: bool) -> str:
    """`is_newest` means that no other source is newer. Only then may `volume restore` be run without an ID."""
    # Without an ID, the node restores the repository's latest backup, which a restored cluster may not know about.
    id_argument = "" if is_newest else f" {backup.id}"
    command = f"`pyswarm volume restore {volume.name}{id_argument}{_node_option(snapshot, volume)}`"
    if not backup.id:
        return f"{command} continues from the latest backup, if it has one"

    date = utc_time(backup.created_at)
    predates_restore = snapshot.cluster is not None and backup.created_at < snapshot.cluster.restored_at
    if is_newest or not predates_restore:
        return f"{command} continues from the latest backup, of {date}"

    browse = f"`pyswarm volume target browse {backup.target or volume.policy.target} {volume.name}`"
    return f"{command} continues from a backup of {date}, but first look for a newer ID with {browse}"


def _latest_backup(snapshot: Snapshot, volume: ManagedVolume) -> Backup | None:
    """Return the latest backup; an empty `Backup` if the cluster was restored and may not know of the backups."""
    for backup in reversed(volume.backups):
        if snapshot.find(BackupTarget, backup.target or volume.policy.target) is not None:
            return backup
    was_restored = snapshot.cluster is not None and snapshot.cluster.restored_at > 0
    return Backup() if was_restored and snapshot.find(BackupTarget, volume.policy.target) is not None else None


def _node_option(snapshot: Snapshot, volume: ManagedVolume) -> str:
    """Return the option that commands need if several nodes have a volume of this name."""
    is_ambiguous = volume.cluster is None and len(snapshot.ids_by(ManagedVolume, "volume", volume.name)) > 1
    return f" --node {volume.node_id}" if is_ambiguous else ""


def _node_label(volume: ManagedVolume) -> str:
    return volume.node_name or volume.node_id


class _Lookups:
    """Lookups that are computed once, rather than for each volume of a list."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._lost_volumes: dict[str, frozenset[str]] = {}

    @cached_property
    def ready_nodes(self) -> dict[str, list[Node]]:
        """The ready nodes by name."""
        by_name: dict[str, list[Node]] = {}
        for node in self._snapshot.nodes():
            if node.status.state is NodeState.READY:
                by_name.setdefault(node_name(node), []).append(node)
        return by_name

    def lost_volumes_on(self, node_id: str) -> frozenset[str]:
        if node_id not in self._lost_volumes:
            tasks = self._snapshot.tasks_of_node(node_id)
            self._lost_volumes[node_id] = frozenset(name for task in tasks for name in lost_volumes(task))
        return self._lost_volumes[node_id]


@lru_cache(maxsize=1)
def _lookups(snapshot: Snapshot) -> _Lookups:
    return _Lookups(snapshot)
