"""Warn about services that a change to a node's spec would leave without a node or their data (pure)."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from pyswarm.cli.records import TaskList
from pyswarm.common.rules.constraints import satisfies
from pyswarm.common.rules.host_data import movable_host_paths
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.specs.volume_options import is_node_local_volume
from pyswarm.proto.model.objects import HostFolder, Node
from pyswarm.proto.model.spec import NodeSpec, ServiceSpec, mounts_of
from pyswarm.proto.model.states import Availability, FolderState, NodeState, TaskState, VolumePolicy


def stranded_service_warnings(node: Node, spec: NodeSpec, tasks: TaskList, nodes: Sequence[Node]) -> Iterator[str]:
    """Yield a warning for each service that the new spec evicts, if it has no other node or leaves data behind.

    `tasks` has the node's tasks. Resources are not checked, so other services may also be unable to run elsewhere.
    """
    changed, name = _with_spec(node, spec), node_name(node)
    others = [
        _with_spec(item, item.spec)
        for item in nodes
        if item.id != node.id and item.spec.availability is Availability.ACTIVE and item.status.state is NodeState.READY
    ]
    running = {task.service_id: task for task in tasks.tasks if task.is_live and task.state is TaskState.RUNNING}
    services = [service.spec for id, service in tasks.services.items() if id in running]
    folders = {service.spec.name: running[id].status.folders for id, service in tasks.services.items() if id in running}
    for service in sorted(services, key=lambda item: item.name):
        constraints = service.task_template.placement.constraints
        if spec.availability is Availability.DRAIN and node.spec.availability is not Availability.DRAIN:
            cause = f"{name} is drained"
        elif satisfies(node, constraints) and not satisfies(changed, constraints):
            cause = f"{name} no longer meets its constraints"
        else:
            continue
        if not any(satisfies(item, constraints) for item in others):
            needs = f" that meets {', '.join(constraints)}" if constraints else ""
            yield (
                f"service {service.name} has no other node, and stops because {cause}. "
                f"Undo this change, or make another node available{needs}."
            )
        elif volumes := _awaited_volumes(service):
            yield (
                f"service {service.name} waits because {cause}, and its local volume {', '.join(volumes)} stays there. "
                f"Undo this change, or move the data: `pyswarm volume move {volumes[0]} --to NODE`."
            )
        elif warning := _folder_warning(service, folders[service.name], cause):
            yield warning
        elif paths := movable_host_paths(service):
            yield (
                f"service {service.name} moves because {cause}, and its data in host path {', '.join(sorted(paths))} "
                "stays there. Its next task gets the files of another node, unless the nodes share that path."
            )


def _folder_warning(service: ServiceSpec, folders: Sequence[HostFolder], cause: str) -> str:
    paths = ", ".join(folder.path for folder in folders if folder.is_created or folder.state is FolderState.FILLED)
    if not paths or service.volume_policy is VolumePolicy.EMPTY:
        return ""
    condition = "" if any(folder.is_created for folder in folders) else ", unless another node has content there"
    return (
        f"service {service.name} waits for its host folder {paths} because {cause}{condition}. "
        f"Undo this change, or see `pyswarm why {service.name}` for how to move the data."
    )


def _awaited_volumes(service: ServiceSpec) -> list[str]:
    """Return the local volumes that make a replica wait for their node."""
    if service.mode.is_per_node or service.volume_policy is VolumePolicy.EMPTY:
        return []
    return sorted({mount.source for mount in mounts_of(service.task_template) if is_node_local_volume(mount)})


def _with_spec(node: Node, spec: NodeSpec) -> Node:
    """Return the node as it is once the spec's role has taken effect."""
    return replace(node, spec=spec, role=spec.role or node.role)
