"""Warn if the tasks of a new or updated service would find a `local` volume empty, or wait for its node (pure).

The scheduler's own functions predict where a task would go. volume_warnings.py collects these and other warnings.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.common.specs.storage.volume_options import single_node_volumes
from pyswarm.manager.api.explain.volume_waits import split_remedies, volume_recovery_steps
from pyswarm.manager.core.orchestrator.scaling import decide_scaling
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.core.scheduler.mounts.destination import (
    Destination,
    VolumeNode,
    destination_of,
    duplicate_text,
    follows_other_services,
    locations_text,
)
from pyswarm.manager.core.scheduler.mounts.single_node import NodesByVolume, groups_of
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.core.tasks.placement import is_lost, satisfies
from pyswarm.manager.core.tasks.task_data import local_volumes, volumes_of
from pyswarm.manager.core.volumes.locations import VolumeLocations, name_list
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import Availability

_START_EMPTY = (
    "To start it without the data, set `deploy.failover: always` in its Compose or stack file "
    "(for `service create` and `service update`, `--failover always`)."
)


class _Obstacle(NamedTuple):
    """What keeps a service off a node. `state` continues the phrase "node NAME, which"."""

    state: str
    remedy: str


def data_warnings(locations: VolumeLocations, spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning if tasks would find an empty volume, or would wait for the node that has its data."""
    snapshot = locations.snapshot
    data_nodes = _written_volumes(locations, spec)

    if single_node_volumes(spec.task_template):
        destination = next_destination(locations, spec)
        if destination.duplicate or destination.split or not destination.volume_nodes:
            yield from _group_warnings(locations, spec, destination)
        else:
            yield from _obstacle_warnings(snapshot, spec, destination, data_nodes)
        return

    if not follows_other_services(spec):
        yield from _replica_warnings(snapshot, spec, data_nodes)
        return

    # A job or a single replica, which the scheduler sends to the data.
    destination = next_destination(locations, spec)
    if destination.duplicate:
        yield from _group_warnings(locations, spec, destination)
    elif destination.split:
        outcome = "Its tasks start with an empty volume" if always_fails_over(spec) else "Its tasks will wait"
        yield (
            f"service {spec.name}: no node has all of its volumes ({locations_text(destination.split)}). {outcome}. "
            "Copy the volumes to one node, or use one job for each node."
        )
    else:
        yield from _missed_data_warnings(spec, destination, data_nodes)
        yield from _obstacle_warnings(snapshot, spec, destination, data_nodes)


def _written_volumes(locations: VolumeLocations, spec: ServiceSpec) -> NodesByVolume:
    """Return the nodes of each of the first slot's `local` volumes that has been written."""
    data_nodes = {}
    for volume in local_volumes(spec.task_template, spec.name, 1):
        location = locations.of(volume)
        if location is not None and location.is_written:
            data_nodes[volume] = location.node_names
    return data_nodes


def _missed_data_warnings(spec: ServiceSpec, destination: Destination, data_nodes: NodesByVolume) -> Iterator[str]:
    """Warn of each volume whose data is not where the task will run, or differs among the nodes that it may get."""
    destination_ids = {volume_node.node_id for volume_node in destination.volume_nodes}
    for volume, node_names in data_nodes.items():
        nodes = name_list(node_names.values())
        if destination_ids.isdisjoint(node_names):
            yield (
                f"service {spec.name}: the data of volume {volume} is on node {nodes}, but its task will run "
                "on another node, with an empty or different volume of that name. Change its constraints or other "
                "volumes so that it can run there, or give the volume another name."
            )
        elif len(destination_ids) > 1:
            yield (
                f"service {spec.name}: volume {volume} has different data on nodes {nodes}, and a task sees "
                "only one node's data. Choose the node with a constraint: node.id==ID."
            )


def _obstacle_warnings(
    snapshot: Snapshot, spec: ServiceSpec, destination: Destination, data_nodes: NodesByVolume
) -> Iterator[str]:
    """Warn if the task needs one of the nodes with its data, and none takes it. The warning names the first."""
    if not destination.is_required or not destination.volume_nodes:
        return
    obstacles = []
    for volume_node in destination.volume_nodes:
        obstacle = _obstacle(snapshot, spec, volume_node)
        if obstacle is None:
            return
        obstacles.append(obstacle)

    node = destination.volume_nodes[0]
    volumes = [volume for volume, node_names in data_nodes.items() if node.node_id in node_names]
    if not volumes:
        is_single_node = bool(single_node_volumes(spec.task_template))
        volumes = list(node.volumes if is_single_node else volumes_of(spec.task_template))

    state, remedy = obstacles[0]
    problem = f"the data of volume {name_list(volumes)} is on node {node.name or node.node_id}, which {state}"
    if always_fails_over(spec):
        yield f"service {spec.name}: {problem}. Its task will start elsewhere with an empty volume. {remedy}"
    else:
        yield f"service {spec.name}: {problem}. Its task will wait for that node. {remedy} {_START_EMPTY}"


def _group_warnings(locations: VolumeLocations, spec: ServiceSpec, destination: Destination) -> Iterator[str]:
    """Warn if a service with single-node volumes has no node: the data is on several, or no node suits its group."""
    snapshot = locations.snapshot
    if destination.split:
        split = f"no node has all of its volumes ({locations_text(destination.split)})"
        problem = duplicate_text(destination, spec.task_template) if destination.duplicate else split
        remedies = split_remedies(snapshot, destination) or [f"`pyswarm why {spec.name}` lists the ways to continue."]
        yield f"service {spec.name}: {problem}. Its tasks will wait. {' '.join(remedies)}"
        return
    group = groups_of(locations).of(single_node_volumes(spec.task_template)[0])
    if len(group.members) > 1 and not group.has_suitable_node:
        yield (
            f"services {name_list([member.name for member in group.members])} share volume {name_list(group.volumes)} "
            "and so run on one node, but no node meets the constraints of all of them. Their tasks will wait. "
            "Change the constraints."
        )


def _replica_warnings(snapshot: Snapshot, spec: ServiceSpec, data_nodes: NodesByVolume) -> Iterator[str]:
    """Warn that the replicas of a service that gets a new volume are spread regardless of where its data is."""
    deployed = snapshot.service_by_name(spec.name)
    in_use = {} if deployed is None else local_volumes(deployed.spec.task_template, spec.name, 1)
    constraints = spec.task_template.placement.constraints
    slot_two_volumes = local_volumes(spec.task_template, spec.name, 2)
    for volume, names in data_nodes.items():
        is_per_slot = volume not in slot_two_volumes
        is_already_mounted = volume in in_use and not spec.mode.is_job
        if is_per_slot or is_already_mounted:
            continue
        if any(node.id not in names and satisfies(node, constraints) for node in snapshot.nodes()):
            yield (
                f"service {spec.name}: the data of volume {volume} is on node {name_list(names.values())}; tasks on "
                "other nodes get an empty volume. Pin them to that node with a constraint: node.id==ID."
            )


def next_destination(locations: VolumeLocations, spec: ServiceSpec) -> Destination:
    """Return where the scheduler would send the next task of the first slot that the service keeps."""
    snapshot = locations.snapshot
    service = replace(snapshot.service_by_name(spec.name) or Service(""), spec=spec)
    tasks = snapshot.tasks_of_service(service.id)
    live_slots = {task.slot for task in tasks if task.is_live}
    if spec.replicas_max and len(live_slots) > spec.replicas_max:
        scaling = decide_scaling(snapshot, service, slots_of(service, tasks), spec.replicas_max)
        live_slots -= {slot.newest.slot for slot in scaling.remove}
    return destination_of(locations, service, spec.task_template, min(live_slots, default=1))


def _obstacle(snapshot: Snapshot, spec: ServiceSpec, volume_node: VolumeNode) -> _Obstacle | None:
    node = snapshot.node(volume_node.node_id)
    if node is None or is_lost(node):
        state = "was removed" if node is None else "is down"
        return _Obstacle(state, " ".join(volume_recovery_steps(snapshot, volume_node)))
    if node.spec.availability is not Availability.ACTIVE:
        state = "is drained" if node.spec.availability is Availability.DRAIN else "is paused"
        remedy = f"Run `pyswarm node update --availability active {node_reference(snapshot, node.id)}`."
        return _Obstacle(state, remedy)
    if not satisfies(node, spec.task_template.placement.constraints):
        return _Obstacle("its constraints exclude", "Change the constraints.")
    return None
