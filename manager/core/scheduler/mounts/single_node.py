"""Keep all tasks that mount a single-node volume on the node with its only copy (pure except for its caches).

A *group* is the services that such volumes connect, directly or through other services. A task goes to the node that
has its volumes. If they do not exist yet, it goes to the group's other data; and if there is none, to a node that suits
all services of the group, since the first placement decides for all of them. `data_nodes.py` sends tasks to the chosen
node, or lets them wait for it.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.common.specs.storage.volume_options import single_node_volumes
from pyswarm.manager.core.scheduler.filters import (
    AGENT_VERSION,
    CONSTRAINTS,
    NETWORKS,
    PLATFORM,
    PRIVILEGES,
    missing_resources,
)
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.tasks.placement import accepts_new_tasks, is_drained, is_lost, satisfies
from pyswarm.manager.core.tasks.revisions import candidate_revisions, spec_of_revision
from pyswarm.manager.core.tasks.task_data import local_volumes
from pyswarm.manager.core.volumes.locations import VolumeLocations
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Service
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.resources import NO_RESOURCES, Resources
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec, reservations_of

NodesByVolume = Mapping[str, Mapping[str, str]]
"""For each volume, the names by id of the nodes that have it."""

ELSEWHERE: Final = "its single-node volumes are on another node"
NO_ROOM: Final = "insufficient resources for all services that share its volumes"

_ELIGIBILITY: Final = (CONSTRAINTS, PLATFORM, NETWORKS, PRIVILEGES, AGENT_VERSION)


class DataNodes(NamedTuple):
    """Where the volumes are that decide a task's node. Without any, its placement is the first of its group."""

    by_volume: NodesByVolume
    duplicate: str = ""
    """A single-node volume that is on several nodes, of which the constraints do not select one."""

    @property
    def common(self) -> dict[str, str]:
        """The nodes that may take the task."""
        if self.duplicate or not self.by_volume:
            return {}
        first, *others = self.by_volume.values()
        return {id: name for id, name in first.items() if all(id in nodes for nodes in others)}


class VolumeGroup:
    """The `members` are the specs of the group's services, by name."""

    def __init__(self, locations: VolumeLocations, volumes: Collection[str], members: Iterable[ServiceSpec]) -> None:
        self._locations = locations
        self.volumes = dict.fromkeys(sorted(volumes)).keys()
        self.members = sorted(members, key=lambda spec: spec.name)
        self._data: NodesByVolume = {}
        self._refusals: dict[str, str] = {}

    def data(self) -> NodesByVolume:
        """Return the nodes of all volumes of the members. Once there are any, later placements only follow them."""
        if not self._data:
            self._data = nodes_by_volume(self._locations, if_used=self.volumes, if_written=self._other_volumes)
        return self._data

    def meets_constraints(self, node: Node) -> bool:
        return all(satisfies(node, spec.task_template.placement.constraints) for spec in self.members)

    @cached_property
    def has_suitable_node(self) -> bool:
        return any(map(self.meets_constraints, self._locations.snapshot.nodes()))

    def refusal(self, info: NodeInfo) -> str:
        """Return why a member could not run on a node, however empty it is, or ""."""
        if info.node.id not in self._refusals:
            refusals = (
                str(ReasonCode.SHARED_VOLUMES.of(owner=revision.service_name, refusal=reason))
                for _, revision in self._deployed
                for reason, admits in _ELIGIBILITY
                if not admits(info, revision)
            )
            self._refusals[info.node.id] = next(refusals, "")
        return self._refusals[info.node.id]

    def has_room(self, info: NodeInfo) -> bool:
        """Whether a node has the resources that the replicas which are not on it yet reserve. Jobs take turns."""
        nano_cpus = memory_bytes = 0
        for service, reserved in self._reservations:
            replicas = service.spec.mode.replicated.replicas if service.spec.mode.replicated else 0
            absent = max(0, replicas - info.tasks_of_service.get(service.id, 0))
            nano_cpus += absent * reserved.nano_cpus
            memory_bytes += absent * reserved.memory_bytes
        return not missing_resources(info, Resources(nano_cpus=nano_cpus, memory_bytes=memory_bytes))

    @cached_property
    def _deployed(self) -> list[tuple[Service, Revision]]:
        snapshot = self._locations.snapshot
        services = filter(None, (snapshot.service_by_name(spec.name) for spec in self.members))
        pairs = ((service, _member_revision(snapshot, service, self.volumes)) for service in services)
        return [(service, revision) for service, revision in pairs if revision is not None]

    @cached_property
    def _reservations(self) -> list[tuple[Service, Resources]]:
        pairs = ((service, reservations_of(revision.task_template)) for service, revision in self._deployed)
        return [(service, reserved) for service, reserved in pairs if reserved != NO_RESOURCES]

    @cached_property
    def _other_volumes(self) -> list[str]:
        """The members' further local volumes, which tie them to nodes too."""
        volumes: dict[str, bool] = {}
        for spec in self.members:
            service = self._locations.snapshot.service_by_name(spec.name)
            tasks = () if service is None else self._locations.snapshot.tasks_of_service(service.id)
            for slot in sorted({1, *(task.slot for task in tasks if task.is_live)}):
                volumes |= local_volumes(spec.task_template, spec.name, slot)
        return sorted(volumes.keys() - self.volumes)


class VolumeGroups:
    """Finds each group once. The `planned` specs are about to be written, and replace those of the same names."""

    def __init__(self, locations: VolumeLocations, planned: Sequence[ServiceSpec] = ()) -> None:
        self._locations = locations
        self._planned_names = {spec.name for spec in planned}
        self._planned: defaultdict[str, list[ServiceSpec]] = defaultdict(list)
        for spec in planned:
            for volume in single_node_volumes(spec.task_template):
                self._planned[volume].append(spec)
        self._groups: dict[str, VolumeGroup] = {}

    def of(self, volume: str) -> VolumeGroup:
        if volume not in self._groups:
            volumes = {volume}
            members: dict[str, ServiceSpec] = {}
            pending = [volume]
            while pending:
                for spec in self._users(pending.pop(), members):
                    members[spec.name] = spec
                    connected = set(single_node_volumes(spec.task_template)) - volumes
                    volumes |= connected
                    pending += connected
            self._groups |= dict.fromkeys(volumes, VolumeGroup(self._locations, volumes, members.values()))
        return self._groups[volume]

    def _users(self, volume: str, known_names: Collection[str]) -> Iterator[ServiceSpec]:
        snapshot = self._locations.snapshot
        yield from (spec for spec in self._planned.get(volume, ()) if spec.name not in known_names)
        for revision in snapshot.found_by(Revision, "volume", volume):
            service, name = snapshot.service(revision.service_id), revision.service_name
            is_new = name not in known_names and name not in self._planned_names
            if service is None or not is_new:
                continue
            spec = service.spec
            if service.fallback_version:
                spec = spec_of_revision(service, _member_revision(snapshot, service, (volume,)))
            if volume in single_node_volumes(spec.task_template):
                yield spec


def _member_revision(snapshot: Snapshot, service: Service, volumes: Collection[str]) -> Revision | None:
    """Return the revision that stands for a service in the group of `volumes`. It may be the last working one."""
    tasks = snapshot.tasks_of_service(service.id) if service.fallback_version else ()
    revisions = candidate_revisions(snapshot, service, tasks)
    for revision in revisions:
        if any(volume in volumes for volume in single_node_volumes(revision.task_template)):
            return revision
    return next(iter(revisions), None)


def groups_of(locations: VolumeLocations) -> VolumeGroups:
    if not isinstance(locations.groups, VolumeGroups):
        locations.groups = VolumeGroups(locations)
    return locations.groups


def data_nodes(
    locations: VolumeLocations, service: Service | None, template: TaskSpec, other_data: NodesByVolume
) -> DataNodes:
    """Return the data that decides the node of a task with single-node volumes. `other_data` is its slot's data.

    A task whose single-node volumes exist ignores the rest of its group, so it keeps running if other members wait.
    """
    own_volumes = single_node_volumes(template)
    by_volume = nodes_by_volume(locations, if_used=own_volumes)
    may_start_empty = service is not None and always_fails_over(service.spec)
    if may_start_empty:
        by_volume = _on_usable_nodes(locations, by_volume)

    single_node: Collection[str] = own_volumes
    if not by_volume:
        # Its own volumes have no data yet, so it follows that of its group.
        group = groups_of(locations).of(own_volumes[0])
        single_node = group.volumes
        by_volume = _on_usable_nodes(locations, group.data()) if may_start_empty else dict(group.data())

    # A single-node volume is on several nodes if it is older than its mark.
    duplicates = sorted(volume for volume, nodes in by_volume.items() if len(nodes) > 1 and volume in single_node)
    for volume in duplicates:
        node_id = _chosen_node_id(locations, volume, by_volume[volume])
        if not node_id:
            return DataNodes(by_volume, duplicate=volume)
        by_volume[volume] = {node_id: by_volume[volume][node_id]}

    if not may_start_empty:
        by_volume |= {volume: nodes for volume, nodes in other_data.items() if volume not in own_volumes}
    return DataNodes(by_volume)


def _chosen_node_id(locations: VolumeLocations, volume: str, node_ids: Iterable[str]) -> str:
    """Return the node whose copy the user has chosen, with a constraint on any service of the group; or "".

    Copies that no task has written need no choice.
    """
    group, copies = groups_of(locations).of(volume), locations.of(volume)
    allowed = [node for node in map(locations.snapshot.node, node_ids) if node and group.meets_constraints(node)]
    if copies is not None and not copies.is_written:
        return min((node.id for node in allowed if accepts_new_tasks(node)), default="")
    is_constrained = any(spec.task_template.placement.constraints for spec in group.members)
    return allowed[0].id if is_constrained and len(allowed) == 1 else ""


class SingleNodeFilter:
    """Keeps a revision's tasks on one node. Call `record_placement` for each task that is placed."""

    def __init__(self, locations: VolumeLocations, revision: Revision) -> None:
        self._locations = locations
        self._volume = single_node_volumes(revision.task_template)[0]
        data = data_nodes(locations, locations.snapshot.service(revision.service_id), revision.task_template, {})
        self.node_ids: Collection[str] | None = set(data.common) if data.by_volume else None
        """The nodes that may take the tasks, or None before the group's first placement."""

    def refusal(self, info: NodeInfo) -> str:
        if self.node_ids is not None:
            return "" if info.node.id in self.node_ids else ELSEWHERE
        group = groups_of(self._locations).of(self._volume)
        return group.refusal(info) or ("" if group.has_room(info) else NO_ROOM)

    def record_placement(self, info: NodeInfo) -> None:
        self.node_ids = {info.node.id}


def single_node_remedy(refusal: str, node_name: str) -> str:
    """Return the remedy for a refusal by `SingleNodeFilter`."""
    if refusal == ELSEWHERE:
        return f"To run it on {node_name}, move its volumes there: `pyswarm volume move VOLUME --to {node_name}`."
    return (
        f"Services that share a single-node volume run on one node, and {node_name} cannot take them all ({refusal}). "
        "Change their constraints or reservations so that one node suits all of them."
    )


def nodes_by_volume(
    locations: VolumeLocations, *, if_used: Iterable[str] = (), if_written: Iterable[str] = ()
) -> dict[str, Mapping[str, str]]:
    """Return the nodes of the volumes that have data.

    Those in `if_used` count even if they were only read: they may have been seeded, or filled from an image.
    """
    by_volume: dict[str, Mapping[str, str]] = {}
    for volumes, counts_if_read in ((if_used, True), (if_written, False)):
        for volume in volumes:
            if (location := locations.of(volume)) is not None and (location.is_written or counts_if_read):
                by_volume[volume] = location.node_names
    return by_volume


def _on_usable_nodes(locations: VolumeLocations, by_volume: NodesByVolume) -> dict[str, Mapping[str, str]]:
    """Leave out the data on nodes that are down, drained or removed."""
    usable: dict[str, Mapping[str, str]] = {}
    for volume, names in by_volume.items():
        nodes = filter(None, map(locations.snapshot.node, names))
        remaining = {node.id: names[node.id] for node in nodes if not is_lost(node) and not is_drained(node)}
        if remaining:
            usable[volume] = remaining
    return usable
