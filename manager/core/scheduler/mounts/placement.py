"""Find the node that has a task's data, and decide whether the task waits for it (pure except for the `NodeTable`).

A volume is a directory on one node, unless its driver or options let other nodes reach the same data; such volumes do
not count here (`specs/volume_options.py`). A task that went elsewhere would find an empty or stale volume: a database
would start from scratch, and its users would see none of their data. So the task returns to the node where its slot
last ran with these volumes, however loaded that is. If the node does not take it (it is lost, drained or full, or the
constraints exclude it) the task waits, unless its service has the volume policy `empty`, in which case it starts
elsewhere.

Jobs and services of one replica also follow data that other services wrote (`core/volumes/locations.py`). Tasks wait
while their volumes are moved or restored (`holds.py`), and then follow them (`core/volumes/relocation.py`). A task
without such data prefers the node on which it has written host paths (`core/volumes/host_data.py`). For tasks
with single-node volumes, `single_node.py` chooses the node, and `folder_placement.py` for a project's host folders.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from pyswarm.common.rules.host_folders import project_stack
from pyswarm.common.rules.mount_claims import (
    Claim,
    Writer,
    claims_of,
    has_exclusive_mount,
    has_writable_mount,
    slot_values,
)
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.specs.volume_options import single_node_volumes
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.manager.core.scheduler.filters import READY, is_ready, refusal
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.mounts.folder_placement import TRIES_MAX, FolderGroup
from pyswarm.manager.core.scheduler.mounts.holds import VolumeHold, converted_volume_wait, start_holds
from pyswarm.manager.core.scheduler.mounts.single_node import data_nodes, nodes_by_volume
from pyswarm.manager.core.scheduler.node_info import NodeInfo, Rank
from pyswarm.manager.core.tasks.node_reboots import is_awaited
from pyswarm.manager.core.tasks.placement import is_lost, satisfies
from pyswarm.manager.core.tasks.prefetch import pulled_node_id
from pyswarm.manager.core.tasks.rooms import holds_resources
from pyswarm.manager.core.volumes.host_data import HostData, HostDataLocations
from pyswarm.manager.core.volumes.locations import (
    Evidence,
    VolumeLocations,
    follows_volumes,
    has_run,
    has_seeded,
    is_pinned_to_data,
    keeps_data,
    local_volumes,
    name_list,
    volume_location_id,
    volumes_of,
    waits_for_data,
)
from pyswarm.manager.core.volumes.relocation import data_node, placed_at, relocated_volumes, relocation_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Service, Task, VolumeHome
from pyswarm.proto.model.reasons import ReasonCode, StateReason
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec, mounts_of, reservations_of
from pyswarm.proto.model.states import Availability, NodeState, TaskState

_STILL_STOPPING = "is still stopping the previous task"


class VolumeNode(NamedTuple):
    """A node with a slot's data, which is in `volumes`. `last` is the task that used it there, if known."""

    node_id: str
    name: str = ""
    last: Task | None = None
    volumes: tuple[str, ...] = ()


class Destination(NamedTuple):
    """The nodes that have a slot's data. If there are none, its task may be placed on any node.

    Unless `is_required` is set, these nodes are only preferred. If no node has all of the slot's volumes, `split` lists
    the nodes of each volume. `duplicate` then names a single-node volume that is on several nodes, if there is one.
    """

    volume_nodes: tuple[VolumeNode, ...] = ()
    is_required: bool = True
    split: Mapping[str, Mapping[str, str]] | None = None
    duplicate: str = ""


def scheduling_order(snapshot: Snapshot, revision: Revision, task: Task) -> int:
    """Return when tasks with mounts are placed among those of equal priority: lower numbers first.

    A slot gets its exclusive volume back before another task can take it, and a service that writes a volume is placed
    before the jobs and readers that follow it.
    """
    template, service = revision.task_template, snapshot.service(revision.service_id)
    if task.attempt and has_exclusive_mount(template):
        return -2
    if not follows_volumes(template):
        return 0 if task.node_id else 1
    is_owner = service is not None and not service.spec.mode.is_job and has_writable_mount(template)
    return -1 if is_owner else 0


def last_tasks_by_slot(snapshot: Snapshot, service_id: str, volumes: frozenset[str]) -> Mapping[int, Task]:
    """Return each slot's newest task that ran with one of the volumes.

    A task that never ran has left no data, unless it is a slot's first to have seeded its volumes.
    """
    has_volumes: dict[str, bool] = {}
    by_slot: dict[int, Task] = {}
    for task in snapshot.tasks_of_service(service_id):
        if not has_run(task) and (task.slot in by_slot or not has_seeded(snapshot, task)):
            continue
        if (uses_volumes := has_volumes.get(task.revision_id)) is None:
            revision = snapshot.revision_of(task)
            uses_volumes = revision is None or not volumes.isdisjoint(volumes_of(revision.task_template))
            has_volumes[task.revision_id] = uses_volumes
        if uses_volumes:
            by_slot[task.slot] = task
    return by_slot


def place_by_mounts(tasks: Sequence[Task], group: PlacementGroup) -> Iterator[PlacementResult]:
    """Yield each task that goes to its data with that node, and each that must wait with "" and the reason.

    All others may go to any node. The decisions are booked.
    """
    snapshot, revision, table, affinity_filter = group.snapshot, group.revision, group.table, group.affinity_filter
    template, service = revision.task_template, snapshot.service(revision.service_id)
    locations = table.writers.locations(snapshot)
    has_data = keeps_data(template) and not tasks[0].node_id
    last_tasks = last_tasks_by_slot(snapshot, revision.service_id, volumes_of(template)) if has_data else {}
    is_exclusive = affinity_filter is not None and affinity_filter.exclusive is not None
    is_single_node = affinity_filter is not None and affinity_filter.single_node is not None
    follows_others = service is not None and follows_other_services(service.spec)
    shared_claims = () if follows_others else claims_of(mounts_of(template), slot_values(revision.service_name))
    shared_keys = {claim.key for claim in shared_claims}
    unplaced_slots: set[int | str] = set()
    host_data = None if service is None or tasks[0].node_id else HostDataLocations(snapshot, service.id, service.spec)
    folder_group = None
    if service is not None and not tasks[0].node_id and project_stack(service.spec):
        folder_group = FolderGroup(locations, service.spec)
    for task in tasks:
        placed: PlacementResult | None = None
        slot = task.slot or task.node_id
        holds = start_holds(snapshot, revision, task.slot, locations)
        destination = (
            destination_of(locations, service, revision, task.slot, last_tasks.get(task.slot)) if has_data else None
        )
        if hold := _hold_at(holds, task, destination):
            placed = task, "", hold.wait_reason
        elif converted := converted_volume_wait(snapshot, revision, task.slot):
            placed = task, "", converted
        elif (blocker := table.writers.blocker(snapshot, task, revision, shared_keys)) is not None:
            placed = task, "", waits_for_writer(snapshot.node(blocker[0].node_id), *blocker)
        elif is_exclusive and slot in unplaced_slots:
            # Overlapping runs of a job. The first is not booked yet, so the table cannot know that it writes.
            placed = task, "", "waits for the earlier task of its slot, which has the same exclusive mount"
        elif destination is not None:
            placed = _place_with_data(task, destination, group)
            if placed is None and holds:
                placed = task, "", holds[0].wait_reason  # the task could otherwise land on a held node
        if placed is None and folder_group is not None and folder_group.paths:
            placed = _place_with_folders(task, folder_group, group)
        elif placed is None and host_data is not None and (data := host_data.of(task.slot)) is not None:
            placed = _place_with_host_data(task, data, group)
        if placed is None and destination is not None and not destination.volume_nodes:
            placed = _place_with_former_volumes(task, group)
        if placed is None:
            unplaced_slots.add(slot)
        else:
            yield placed
        if (is_exclusive or is_single_node or placed is not None) and task.id not in table.booked:
            table.writers.wait(task, revision)


def _hold_at(holds: Sequence[VolumeHold], task: Task, destination: Destination | None) -> VolumeHold | None:
    """Return a hold on the node to which the task is bound, or on a node that has its data."""
    if not holds:
        return None
    node_ids = {task.node_id} if destination is None else {entry.node_id for entry in destination.volume_nodes}
    return next((hold for hold in holds if not hold.node_ids.isdisjoint(node_ids)), None)


def awaited_volume_nodes_of(snapshot: Snapshot, task: Task, locations: VolumeLocations) -> tuple[VolumeNode, ...]:
    """Return the location of the data that a pending task waits for; empty if it may run anywhere."""
    destination = awaited_destination(snapshot, task, locations)
    return destination.volume_nodes if destination.is_required else ()


def awaited_destination(snapshot: Snapshot, task: Task, locations: VolumeLocations) -> Destination:
    revision, service = snapshot.revision_of(task), snapshot.service(task.service_id)
    if revision is None or task.node_id or not is_pinned_to_data(snapshot, service):
        return Destination()
    last = last_tasks_by_slot(snapshot, task.service_id, volumes_of(revision.task_template)).get(task.slot)
    return destination_of(locations, service, revision, task.slot, last)


def destination_of(
    locations: VolumeLocations, service: Service | None, revision: Revision, slot: int, last: Task | None
) -> Destination:
    """Return where a slot's next task finds its data; `last` is the slot's task from `last_tasks_by_slot`."""
    snapshot, template = locations.snapshot, revision.task_template
    follows_others = service is not None and follows_other_services(service.spec)
    volumes = local_volumes(template, revision.service_name, slot)
    by_volume = own_volume_nodes(snapshot, template, revision.service_name, slot, last)
    if snapshot.count("volume"):
        by_volume |= _relocated_volume_nodes(locations, revision, slot, by_volume, follows_others=follows_others)
    if single_node_volumes(template):
        return _single_node_destination(locations, service, template, volumes, by_volume)
    own_nodes = merge_by_node(by_volume.values())
    if len(own_nodes) > 1:
        split = {volume: {entry.node_id: entry.name or entry.node_id} for volume, entry in by_volume.items()}
        return Destination(tuple(own_nodes[id] for id in sorted(own_nodes)), split=split)
    own = next(iter(own_nodes.values()), None)
    own_destination = Destination((own,) if own is not None else ())
    if service is None or not follows_others:
        return own_destination
    is_job = service.spec.mode.is_job
    if own is not None and not is_job and any(volumes.values()):
        return own_destination
    located = {volume: location for volume in volumes if (location := locations.of(volume)) is not None}
    written = {volume: entry for volume, entry in located.items() if entry.evidence > Evidence.READER}
    if not located or (not written and own is not None):
        return own_destination
    node_names = [location.node_names for location in (written or located).values()]
    common = {id: name for id, name in node_names[0].items() if all(id in names for names in node_names[1:])}
    if own is not None and own.node_id in common:
        return own_destination
    candidates = common or {id: name for names in node_names for id, name in names.items()}
    volume_nodes = [
        VolumeNode(id, name, volumes=tuple(sorted(volume for volume in located if id in located[volume].node_names)))
        for id, name in sorted(candidates.items())
    ]
    if not common and written and (is_job or any(relocated_volumes(snapshot, volume) for volume in written)):
        return Destination(tuple(volume_nodes), split={volume: entry.node_names for volume, entry in written.items()})
    nodes = {
        volume_node: node for volume_node in volume_nodes if (node := snapshot.node(volume_node.node_id)) is not None
    }
    allowed = [volume_node for volume_node, node in nodes.items() if satisfies(node, template.placement.constraints)]
    if allowed or (not nodes and (is_job or own is None)):
        return Destination(tuple(allowed or volume_nodes), is_required=bool(written))
    # The constraints exclude every node with data. That is deliberate for a service (two databases may use one volume
    # name), and for a job that has run elsewhere before. But a new job must not succeed on an empty volume.
    is_restored = any(relocated_volumes(snapshot, volume) for volume in written)
    return Destination(tuple(nodes)) if (is_job or is_restored) and own is None and written else own_destination


def _single_node_destination(
    locations: VolumeLocations,
    service: Service | None,
    template: TaskSpec,
    volumes: Collection[str],
    own: Mapping[str, VolumeNode],
) -> Destination:
    """`volumes` are all local volumes of the slot, and `own` has the location of those that it has run with."""
    slot_data = nodes_by_volume(locations, (), volumes)
    slot_data |= {volume: {entry.node_id: entry.name or entry.node_id} for volume, entry in own.items()}
    data = data_nodes(locations, service, template, slot_data)
    last_tasks = {entry.node_id: entry.last for entry in own.values() if entry.last is not None}
    by_node = merge_by_node(
        VolumeNode(id, name, last_tasks.get(id), (volume,))
        for volume, names in sorted(data.by_volume.items())
        for id, name in names.items()
    )
    if (common := data.common) or not by_node:
        return Destination(tuple(by_node[id] for id in sorted(common)))
    return Destination(tuple(by_node[id] for id in sorted(by_node)), split=data.by_volume, duplicate=data.duplicate)


def merge_by_node(volume_nodes: Iterable[VolumeNode]) -> dict[str, VolumeNode]:
    """Return the first entry of each node, with the volumes of all its entries."""
    by_node: dict[str, tuple[VolumeNode, list[str]]] = {}
    for entry in volume_nodes:
        by_node.setdefault(entry.node_id, (entry, []))[1].extend(entry.volumes)
    return {id: first._replace(volumes=tuple(dict.fromkeys(volumes))) for id, (first, volumes) in by_node.items()}


def duplicate_text(destination: Destination) -> str:
    """Return the problem of a destination with a `duplicate`."""
    assert destination.split is not None
    nodes = name_list(destination.split[destination.duplicate].values())
    return f"single-node volume {destination.duplicate} has different data on nodes {nodes}"


def own_volume_nodes(
    snapshot: Snapshot, template: TaskSpec, service_name: str, slot: int, last: Task | None
) -> dict[str, VolumeNode]:
    """Return the location of each volume that a slot has run with and still mounts.

    `last` is the slot's task from `last_tasks_by_slot`. The volumes are all on one node, unless one of them was
    restored on another.
    """
    home = snapshot.find(VolumeHome, volume_location_id(service_name, slot))
    sources = volumes_of(template)
    if last is not None:
        node_id, used_at, revision = last.node_id, placed_at(last), snapshot.revision_of(last)
        used = set(sources if revision is None else volumes_of(revision.task_template))
        used.update(home.volumes if home is not None and home.node_id == node_id else ())
    elif home is not None:
        node_id, used_at, used = home.node_id, home.updated_at, set(home.volumes)
    else:
        return {}
    hostname = home.hostname if home is not None and home.node_id == node_id else ""
    by_volume: dict[str, VolumeNode] = {}
    for source in sorted(used & sources):
        volume = expand_placeholders(source, slot_values(service_name, slot))
        if (moved := relocation_of(snapshot, volume, node_id, used_at=used_at)) is not None:
            by_volume[volume] = _volume_node(snapshot, volume, moved.node_id, moved.node_name)
        else:
            by_volume[volume] = _volume_node(snapshot, volume, node_id, hostname, last)
    return by_volume


def _relocated_volume_nodes(
    locations: VolumeLocations, revision: Revision, slot: int, own: Mapping[str, VolumeNode], *, follows_others: bool
) -> dict[str, VolumeNode]:
    """Return the volumes that are new to a slot, and whose only data a restore or a move has put on a node.

    Replicas that share a volume's name have one such volume on each node, so they are not sent to that node.
    """
    snapshot, template = locations.snapshot, revision.task_template
    if follows_others and not own:
        return {}  # `destination_of` weighs all evidence
    shared = () if follows_others else local_volumes(template, revision.service_name, slot + 1)
    relocated: dict[str, VolumeNode] = {}
    for volume in local_volumes(template, revision.service_name, slot):
        if volume not in own and volume not in shared and relocated_volumes(snapshot, volume):
            location = locations.of(volume)
            if location is not None and len(location.node_names) == 1:
                relocated[volume] = _volume_node(snapshot, volume, *next(iter(location.node_names.items())))
    return relocated


def move_command(volume_node: VolumeNode) -> str:
    """A move takes along the other volumes that the same tasks mount."""
    return f"pyswarm volume move {volume_node.volumes[0]} --to NODE"


def _remedy(snapshot: Snapshot, volume_node: VolumeNode, service_name: str) -> str:
    """Return what the operator can do. `pyswarm why` ranks the options, as a task's message would become stale."""
    if is_lost(snapshot.node(volume_node.node_id)):
        return f"`pyswarm why {service_name}` lists the ways to continue, safest first"
    return f"to keep them, run `{move_command(volume_node)}`"


def follows_other_services(spec: ServiceSpec) -> bool:
    """Whether tasks are placed with data that other services wrote."""
    return spec.mode.replicated_job is not None or spec.replicas_max == 1


def locations_text(split: Mapping[str, Mapping[str, str]]) -> str:
    return ", ".join(f"{volume} on {name_list(names.values())}" for volume, names in split.items())


def _place_with_data(task: Task, destination: Destination, group: PlacementGroup) -> PlacementResult | None:
    """Book the task on a node with its data, or return why it waits. Return None if it may go to any node."""
    snapshot, revision, table = group.snapshot, group.revision, group.table
    waits = destination.is_required and waits_for_data(snapshot, snapshot.service(revision.service_id))
    volume_nodes = destination.volume_nodes
    if not volume_nodes or (not waits and volume_nodes[0].last is not None and volume_nodes[0].last.move is not None):
        return None
    if destination.duplicate:
        return task, "", f"{duplicate_text(destination)}; choose the copy with a constraint: node.id==ID"
    if destination.split and waits:
        stranded = next((entry for entry in volume_nodes if is_lost(snapshot.node(entry.node_id))), volume_nodes[0])
        problem = f"no node has all of its volumes ({locations_text(destination.split)})"
        return task, "", f"{problem}; {_remedy(snapshot, stranded, revision.service_name)}"
    reasons = [_data_node_refusal(task, volume_node, group) for volume_node in volume_nodes]
    usable = [
        table.infos[volume_node.node_id]
        for volume_node, reason in zip(volume_nodes, reasons, strict=True)
        if not reason
    ]
    if usable:
        return group.book(task, min(usable, key=lambda info: _rank(task, info, group)))
    if not waits:
        return None
    name, first = volume_nodes[0].name or volume_nodes[0].node_id, table.infos.get(volume_nodes[0].node_id)
    if (
        first is not None
        and is_ready(first)
        and group.affinity_filter is not None
        and (refused := group.affinity_filter.mount_refusal(first))
    ):
        return task, "", ReasonCode.DATA_NODE.of(node=name, data=f"its volumes: {refused}")
    data = f"its volumes and {reasons[0]}"
    if reasons[0] != _STILL_STOPPING:
        data += f"; {_remedy(snapshot, volume_nodes[0], revision.service_name)}"
    return task, "", ReasonCode.DATA_NODE.of(node=name, data=data)


def _place_with_former_volumes(task: Task, group: PlacementGroup) -> PlacementResult | None:
    """Prefer the node of a slot's former volumes for its new ones. Its record names one node, and would forget them."""
    snapshot, revision = group.snapshot, group.revision
    home = snapshot.find(VolumeHome, volume_location_id(revision.service_name, task.slot))
    if home is None or not home.volumes:
        return None
    info = group.table.infos.get(home.node_id)
    if info is None or info.has_failed_start(revision.id, group.now):
        return None
    last = last_tasks_by_slot(snapshot, revision.service_id, frozenset(home.volumes)).get(task.slot)
    former = _volume_node(snapshot, "", home.node_id, home.hostname, last)
    return _place_with_data(task, Destination((former,), is_required=False), group)


def _place_with_host_data(task: Task, data: HostData, group: PlacementGroup) -> PlacementResult | None:
    """Book the task on the node that has its host paths. Return None if that node does not take it."""
    snapshot, revision, table, now = group.snapshot, group.revision, group.table, group.now
    volume_node = _volume_node(snapshot, "", data.node_id, "", data.last)
    info = table.infos.get(volume_node.node_id)
    destination = Destination((volume_node,), is_required=False)
    if info is not None and is_awaited(snapshot, info.node.id):
        placed = _place_with_data(task, destination, group)
        return placed or (task, "", ReasonCode.DATA_NODE.of(node=volume_node.name, data="its host paths and reboots"))
    # Avoid a node that fails to start the task, for example because the path no longer exists there. Crashes do not
    # count, because the task would crash on other nodes too.
    if info is None or (info.has_failed_start(revision.id, now) and info.is_failing(revision.id, now)):
        return None
    if info.node.status.state is NodeState.UNKNOWN and info.node.spec.availability is Availability.ACTIVE:
        return task, "", ReasonCode.DATA_NODE.of(node=volume_node.name, data="its host paths and has yet to reconnect")
    return _place_with_data(task, destination, group)


def _place_with_folders(task: Task, folder_group: FolderGroup, group: PlacementGroup) -> PlacementResult | None:
    """Book the task on a node that has, or may have, its host folders; or return why it waits; or else None."""
    snapshot, revision, infos = group.snapshot, group.revision, group.table.infos
    if (route := folder_group.route(task.slot)) is None:
        is_free = folder_group.first_node_ids.issuperset(infos) and not folder_group.new_paths
        return None if is_free else _book_best(task, folder_group.first_node_ids, group)
    home, tried, history = route.home, folder_group.tried_nodes(task), folder_group.history(task)
    last = next((other for other in reversed(history) if other.node_id == home.node_id and has_run(other)), None)
    home_node = _volume_node(snapshot, "", home.node_id, home.node_name, last)
    is_preferred = home.node_id not in tried and not route.is_required and (route.is_preferred or tried)
    if is_preferred and (placed := _place_with_host_data(task, HostData(home.node_id, frozenset(), last), group)):
        return placed
    if not route.is_required and len(tried) < TRIES_MAX:
        checking = infos.keys() & folder_group.checking_node_ids
        candidates = (checking if home.node_id in checking else infos.keys()) - tried.keys()
        partners = set(folder_group.node_ids()) - {home.node_id} if route.is_preferred else set()
        if len(candidates) == len(infos) and not partners:
            return None
        if placed := _book_best(task, candidates & partners, group) or _book_best(task, candidates, group):
            return placed
    obstacle = f"lacks {tried[home.node_id]}" if home.node_id in tried else _data_node_refusal(task, home_node, group)
    if not obstacle:
        return group.book(task, infos[home.node_id])
    advice = f"`pyswarm why {revision.service_name}` lists the ways to continue, safest first"
    data = f"host folder {home.path} and {obstacle}" + f"; {advice}" * (obstacle != _STILL_STOPPING)
    return task, "", ReasonCode.DATA_NODE.of(node=home_node.name or home.node_id, data=data)


def _book_best(task: Task, node_ids: Iterable[str], group: PlacementGroup) -> PlacementResult | None:
    candidates = filter(None, map(group.table.infos.get, node_ids))
    infos = [info for info in candidates if not refusal(info, group.revision, group.affinity_filter)]
    if not infos:
        return None
    return group.book(task, min(infos, key=lambda info: _rank(task, info, group)))


def _rank(task: Task, info: NodeInfo, group: PlacementGroup) -> tuple[bool, bool, Rank]:
    rank = info.rank(group.revision.service_id, group.revision.id, group.now)
    return info.node.id in group.table.impaired, info.node.id != pulled_node_id(task), rank


def waits_for_writer(node: Node | None, holder: Writer, claim: Claim) -> StateReason:
    name = holder.node_id if node is None else node_name(node)
    storage = f"exclusive {claim.label}" if claim.is_exclusive else claim.label
    if is_lost(node):
        return ReasonCode.WRITER_DOWN.of(storage=storage, owner=holder.service, node=name)
    activity = "is still stopping" if holder.is_stopping else "has it mounted for writing"
    return ReasonCode.WRITER.of(storage=storage, owner=holder.service, activity=f"on node {name} {activity}")


def _volume_node(snapshot: Snapshot, volume: str, node_id: str, name: str, last: Task | None = None) -> VolumeNode:
    if (node := data_node(snapshot, node_id)) is None:
        return VolumeNode(node_id, name, last, (volume,))
    name = node.spec.name or node.description.hostname
    return VolumeNode(node.id, name, last if node.id == node_id else None, (volume,))


def _data_node_refusal(task: Task, volume_node: VolumeNode, group: PlacementGroup) -> str:
    """Return why a task cannot run on the node with its data, or "" if it can."""
    snapshot, revision, table, affinity_filter = group.snapshot, group.revision, group.table, group.affinity_filter
    if (info := table.infos.get(volume_node.node_id)) is None:
        return "was removed from the cluster"
    last = volume_node.last
    is_stopping = last is not None and holds_resources(last) and not last.is_wanted
    old_revision = snapshot.revision_of(last) if last is not None and is_stopping else None
    if last is None or old_revision is None:
        reason = refusal(info, revision, affinity_filter, is_bound_to_node=True)
    else:
        # The old task is stopping and the new one starts only afterwards, so it can use the old one's capacity.
        table.take_off_node(last, old_revision)
        reason = refusal(info, revision, affinity_filter, is_bound_to_node=True)
        table.put_back(last, old_revision)
    if not reason and is_stopping and task.desired_state >= TaskState.RUNNING:
        # The old task was lost with its node and may still be running there. Two tasks must never use the same data.
        return _STILL_STOPPING
    if not reason and is_stopping and reservations_of(revision.task_template).generic:
        return _STILL_STOPPING  # its devices can be assigned only when they are free
    if reason != READY[0]:
        return f"does not take it ({reason})" if reason else ""
    return unready_state(info.node)


def unready_state(node: Node) -> str:
    """Return the end of the sentence "the node ..." for a node that takes no new tasks."""
    if node.spec.availability is not Availability.ACTIVE:
        return "is drained" if node.spec.availability is Availability.DRAIN else "is paused"
    return f"is {node.status.state.name.lower()}"
