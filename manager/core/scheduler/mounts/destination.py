"""Decide on which nodes a slot's next task finds its `local` volumes (pure). data_nodes.py sends it there.

A slot returns to its own copies. Jobs and services of one replica also follow data that other services wrote. For
single-node volumes, single_node.py chooses the node.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from pyswarm.common.specs.constraint import parse_constraint
from pyswarm.common.specs.storage.volume_options import single_node_volumes
from pyswarm.manager.core.scheduler.mounts.single_node import DataNodes, NodesByVolume, data_nodes, nodes_by_volume
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.task_data import local_volumes, name_in_slot, volumes_of
from pyswarm.manager.core.volumes.locations import (
    SlotCopy,
    VolumeLocations,
    is_pinned_to_data,
    name_list,
    waits_for_data,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import Storage, UseState
from pyswarm.proto.model.objects import Node, NodeDescription, Service, Task
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec


class VolumeNode(NamedTuple):
    """A node with a slot's data, which is in `volumes`."""

    node_id: str
    name: str = ""
    volumes: tuple[str, ...] = ()


class Destination(NamedTuple):
    """The nodes that have a slot's data. If there are none, its task may be placed on any node.

    Unless `is_required` is set, these nodes are only preferred. If no node has all of the slot's volumes, `split` lists
    the nodes of each volume. `duplicate` then names a volume among whose copies the user must choose, if there is one.
    """

    volume_nodes: tuple[VolumeNode, ...] = ()
    is_required: bool = True
    split: NodesByVolume | None = None
    duplicate: str = ""


def awaited_volume_nodes_of(snapshot: Snapshot, task: Task, locations: VolumeLocations) -> tuple[VolumeNode, ...]:
    """Return the location of the data that a pending task waits for; empty if it may run anywhere."""
    destination = awaited_destination(snapshot, task, locations)
    return destination.volume_nodes if destination.is_required else ()


def awaited_destination(snapshot: Snapshot, task: Task, locations: VolumeLocations) -> Destination:
    revision, service = snapshot.revision_of(task), snapshot.service(task.service_id)
    if revision is None or service is None or task.node_id or not is_pinned_to_data(snapshot, service):
        return Destination()
    return destination_of(locations, service, revision.task_template, task.slot)


def destination_of(locations: VolumeLocations, service: Service, template: TaskSpec, slot: int) -> Destination:
    """Return where the slot's next task, which runs `template`, finds its data."""
    spec = service.spec
    volumes = local_volumes(template, spec.name, slot)
    own = _own_copies(locations, service, template, slot)
    own |= _restored_copies(locations, spec, template, slot, own)

    if single_node_volumes(template):
        data = data_nodes(locations, service, template, nodes_by_volume(locations, if_written=volumes) | own)
        return _where_all_are(data)

    ambiguous = next((volume for volume, nodes in own.items() if len(nodes) > 1), "")
    home = _where_all_are(DataNodes(own, ambiguous))
    has_writable_volume = any(volumes.values())
    writes_own_data = bool(own) and has_writable_volume and not spec.mode.is_job
    if writes_own_data or home.split or not follows_other_services(spec):
        return home
    return _with_other_services(locations, spec, template, volumes, home)


def follows_other_services(spec: ServiceSpec) -> bool:
    """Whether tasks are placed with data that other services wrote."""
    return spec.mode.replicated_job is not None or spec.replicas_max == 1


def _own_copies(
    locations: VolumeLocations, service: Service, template: TaskSpec, slot: int
) -> dict[str, Mapping[str, str]]:
    """Return the node of each volume that the slot has used. There are several if the user must choose."""
    name, own = service.spec.name, dict[str, Mapping[str, str]]()
    for source in sorted(volumes_of(template)):
        storage = Storage(name_in_slot(source, name, slot))
        copy, latest = locations.of_slot(name, slot, storage), locations.latest_of_slot(name, slot, storage)
        if copy is None or latest is None:
            continue
        if copy.use.state is UseState.UNCERTAIN and waits_for_data(service):
            candidates = _uncertain_copies(locations, service.spec, slot, storage)
            copies = _allowed(locations, template, candidates) or candidates
        else:
            copies = _allowed(locations, template, [latest, copy])[:1] or [latest]
        own[storage.name] = {copy.node_id: copy.node_name for copy in copies}
    return own


def _uncertain_copies(locations: VolumeLocations, spec: ServiceSpec, slot: int, storage: Storage) -> list[SlotCopy]:
    """Return the copies that may have been written last. A single replica may continue from that of any slot."""
    by_slot = locations.of_service(spec.name)
    slots = by_slot.values() if spec.replicas_max == 1 else [by_slot[slot]]
    return [copy for copies in slots for copy in copies.get(storage, ()) if copy.use.state is UseState.UNCERTAIN]


def _allowed(locations: VolumeLocations, template: TaskSpec, copies: Sequence[SlotCopy]) -> list[SlotCopy]:
    """A user chooses among copies with a constraint."""
    if not template.placement.constraints:
        return list(copies)
    return [copy for copy in copies if not _is_excluded(locations.snapshot, template, copy)]


def _is_excluded(snapshot: Snapshot, template: TaskSpec, copy: SlotCopy) -> bool:
    """Of a removed node only the id and the name are known, so no other constraint gives up its copy."""
    node, constraints = snapshot.node(copy.node_id), template.placement.constraints
    if node is None:
        node = Node(copy.node_id, description=NodeDescription(hostname=copy.node_name))
        constraints = tuple(text for text in constraints if parse_constraint(text).key in ("node.id", "node.hostname"))
    return not satisfies(node, constraints)


def _restored_copies(
    locations: VolumeLocations, spec: ServiceSpec, template: TaskSpec, slot: int, own: NodesByVolume
) -> dict[str, Mapping[str, str]]:
    """Return the volumes that are new to a slot, and whose only data a restore or a move has put on a node.

    Replicas that share a volume's name have one such volume on each node, so they are not sent to that node.
    """
    follows_others = follows_other_services(spec)
    if follows_others and not own:
        return {}  # it follows all of its volumes anyway
    shared = () if follows_others else local_volumes(template, spec.name, slot + 1)
    new = [volume for volume in local_volumes(template, spec.name, slot) if volume not in own and volume not in shared]
    restored = nodes_by_volume(locations, if_written=filter(locations.is_relocated, new))
    return {volume: nodes for volume, nodes in restored.items() if len(nodes) == 1}


def _with_other_services(
    locations: VolumeLocations, spec: ServiceSpec, template: TaskSpec, volumes: Collection[str], home: Destination
) -> Destination:
    """Return the destination of a job, a reader or a new replica. `home` is where its own copies are, if it has any."""
    snapshot = locations.snapshot
    has_home = bool(home.volume_nodes)
    written = nodes_by_volume(locations, if_written=volumes)
    if not written:
        return home if has_home else _with_other_readers(locations, template, volumes)

    with_data = _where_all_are(DataNodes(written))
    data_node_ids = {node.node_id for node in with_data.volume_nodes}
    home_has_all_data = has_home and not with_data.split and home.volume_nodes[0].node_id in data_node_ids
    if home_has_all_data:
        return home

    # A job must not succeed on an empty volume, and a restore was meant for whichever service mounts the volume.
    needs_all_data = spec.mode.is_job or any(map(locations.is_relocated, written))
    if with_data.split and needs_all_data:
        return with_data

    in_cluster = tuple(node for node in with_data.volume_nodes if snapshot.node(node.node_id) is not None)
    if not in_cluster:
        # All nodes with the data were removed. Only a replica that has copies of its own goes on without them.
        return home if has_home and not spec.mode.is_job else Destination(with_data.volume_nodes)

    allowed = tuple(node for node in in_cluster if _meets_constraints(snapshot, template, node.node_id))
    if allowed:
        return Destination(allowed)

    # The constraints exclude every node with the data. That may be deliberate: two databases can use one volume name.
    must_wait_for_data = needs_all_data and not has_home
    return Destination(in_cluster) if must_wait_for_data else home


def _with_other_readers(locations: VolumeLocations, template: TaskSpec, volumes: Collection[str]) -> Destination:
    """Prefer the nodes on which the volumes were read: an administrator may have filled them there."""
    nodes = _where_all_are(DataNodes(nodes_by_volume(locations, if_used=volumes))).volume_nodes
    allowed = tuple(node for node in nodes if _meets_constraints(locations.snapshot, template, node.node_id))
    return Destination(allowed, is_required=False)


def _where_all_are(data: DataNodes) -> Destination:
    by_node = merge_by_node(
        VolumeNode(id, name, (volume,))
        for volume, names in sorted(data.by_volume.items())
        for id, name in names.items()
    )
    if (common := data.common) or not by_node:
        return Destination(tuple(by_node[id] for id in sorted(common)))
    return Destination(tuple(by_node[id] for id in sorted(by_node)), split=data.by_volume, duplicate=data.duplicate)


def _meets_constraints(snapshot: Snapshot, template: TaskSpec, node_id: str) -> bool:
    node = snapshot.node(node_id)
    return node is not None and satisfies(node, template.placement.constraints)


def merge_by_node(volume_nodes: Iterable[VolumeNode]) -> dict[str, VolumeNode]:
    """Return the first entry of each node, with the volumes of all its entries."""
    by_node: dict[str, tuple[VolumeNode, list[str]]] = {}
    for entry in volume_nodes:
        by_node.setdefault(entry.node_id, (entry, []))[1].extend(entry.volumes)
    return {id: first._replace(volumes=tuple(dict.fromkeys(volumes))) for id, (first, volumes) in by_node.items()}


def duplicate_text(destination: Destination, template: TaskSpec) -> str:
    """Return the problem of a destination with a `duplicate`."""
    assert destination.split is not None
    nodes = name_list(destination.split[destination.duplicate].values())
    kind = "single-node volume" if single_node_volumes(template) else "volume"
    return f"{kind} {destination.duplicate} has different data on nodes {nodes}"


def locations_text(split: Mapping[str, Mapping[str, str]]) -> str:
    return ", ".join(f"{volume} on {name_list(names.values())}" for volume, names in split.items())


def move_command(volume_node: VolumeNode) -> str:
    """A move takes along the other volumes that the same tasks mount."""
    return f"pyswarm volume move {volume_node.volumes[0]} --to NODE"
