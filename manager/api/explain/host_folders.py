"""Tell `up` what the nodes have at a project's host paths, and explain the waits for host folders (pure)."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import HOST_FOLDERS
from pyswarm.common.rules.storage.host_folders import awaited_folder, folder_stack, host_path, protected_folders
from pyswarm.common.specs.storage.failover import always_fails_over, failover_advice
from pyswarm.manager.api.explain.host_paths import NODES_QUERIED_MAX
from pyswarm.manager.api.explain.volume_waits import TASKS_MAX, awaited_volume_nodes
from pyswarm.manager.core.scheduler.mounts.folder_placement import FolderGroup
from pyswarm.manager.core.tasks.names import name_of_node, node_reference
from pyswarm.manager.core.tasks.placement import is_lost, satisfies
from pyswarm.manager.core.tasks.revisions import spec_of_revision
from pyswarm.manager.core.volumes.host_folders import StackFolders, stack_folders
from pyswarm.manager.core.volumes.locations import VolumeLocations, locations_of_service, name_list, reattach_command
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.objects import HostFolder, Node, Service, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.spec import ServiceSpec, mounts_of
from pyswarm.proto.model.states import Availability, FolderState, MountType
from pyswarm.proto.v1 import needs_pb2 as pb
from pyswarm.proto.v1 import types_pb2


def paths_to_survey(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> dict[str, set[str]]:
    """Return the paths to ask each node about, by its id. A drained node is asked too, since it may have the data."""
    paths_of: dict[str, set[str]] = {}
    for spec in specs:
        nodes = (node for node in _nodes_of(snapshot, spec) if HOST_FOLDERS in node.description.features)
        for node in islice(nodes, NODES_QUERIED_MAX):
            paths_of.setdefault(node.id, set()).update(_paths_of(spec))
    return paths_of


def found_folders(
    snapshot: Snapshot, specs: Sequence[ServiceSpec], answers: Mapping[str, pb.PathQueryResult]
) -> list[pb.FoundFolder]:
    """Return what the nodes' `answers` and the project's history say about each path of each service."""
    results = []
    for spec in specs:
        if not _paths_of(spec):
            continue
        nodes, history = _nodes_of(snapshot, spec), history_of(snapshot, spec)
        unanswered = [node_name(node) for node in nodes if node.id not in answers]
        for path in _paths_of(spec) if len(unanswered) < len(nodes) else ():
            folders = {node.id: _folder_on(node, path, answers[node.id]) for node in nodes if node.id in answers}
            fullest, states = max(folders.values(), key=lambda f: f.state), {f.state for f in folders.values()}
            result = pb.FoundFolder(
                service=spec.name,
                folder=to_message(fullest, types_pb2.HostFolder),
                is_uniform=len(states) == 1,
                is_missing_somewhere=FolderState.MISSING in states,
            )
            is_protected = path in protected_folders(spec)
            if is_protected and history.was_used(path) and (known := history.find(spec, 1, path)) is not None:
                result.known.CopyFrom(to_message(known, types_pb2.HostFolder))
                result.warning = _wait_warning(snapshot, spec, known, folders)
            elif is_protected and fullest.state is FolderState.MISSING and unanswered:
                result.warning = (
                    f"service {spec.name}: node {name_list(unanswered)} has not said whether it has host folder "
                    f"{path}. If the data is there, constrain the service to that node; otherwise it starts empty."
                )
            results.append(result)
    return results


def folder_remedies(snapshot: Snapshot, service: Service, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return the ways to continue for tasks that wait for a host folder or for its node, safest first."""
    waiting = [task for task in tasks if awaited_folder(task) or _waits_for_node(task)][:TASKS_MAX]
    if not waiting:
        return ()
    spec = spec_of_revision(service, snapshot.revision_of(waiting[0]))
    if not protected_folders(spec):
        return ()
    folders, advice = stack_folders(snapshot, spec), list[str]()
    group = FolderGroup(VolumeLocations(snapshot), spec)
    for task in waiting:
        if path := awaited_folder(task):
            advice += _steps(snapshot, spec, folders.awaited(spec, task) or HostFolder(path), task.node_id)
        elif (route := group.route(task.slot)) is not None and not awaited_volume_nodes(snapshot, (task,)):
            advice += _steps(snapshot, spec, route.home, "")
            if tried := [name_of_node(snapshot, id) for id in group.tried_nodes(task)]:
                advice.append(
                    f"If the nodes should share the folder, mount it on {name_list(tried)}, where it is missing or "
                    f"empty. Then run `pyswarm service update --force {spec.name}`."
                )
    return tuple(dict.fromkeys((*advice, _start_empty_step(spec)))) if advice else ()


def host_path_remedies(snapshot: Snapshot, service: Service, failed: Sequence[Task]) -> list[str]:
    """Return a remedy for each bind mount whose source the latest failure names."""
    last = max(failed, key=lambda task: task.status.timestamp)
    return [
        f"Check host path {mount.source} on node {name_of_node(snapshot, last.node_id)}. If it is missing, copy it "
        "there with its files, or constrain the service to nodes that have it."
        for mount in mounts_of(service.spec.task_template)
        if mount.type is MountType.BIND and f" {mount.source} " in f"{last.status.err} "
    ]


def _steps(snapshot: Snapshot, spec: ServiceSpec, folder: HostFolder, task_node_id: str) -> Iterator[str]:
    """`task_node_id` is the node on which the task waits, if it has one."""
    node, path = snapshot.node(folder.node_id), folder.path
    name = (folder.node_name or folder.node_id) if node is None else node_reference(snapshot, node.id)
    if node is None:
        yield f"If the machine {name} has joined again, say so: `{reattach_command(folder.node_id, 'NODE')}`."
    elif task_node_id:
        place = name_of_node(snapshot, task_node_id)
        origin = "from a backup" if node.id == task_node_id else f"from node {name}"
        yield f"If {path} is on a disk or a file server, mount that on node {place}. The task then starts by itself."
        yield f"Or copy the folder {origin} to {path}.new on node {place}, and rename it once it is complete."
        if node.id != task_node_id and folder.disk_id:
            command = f"pyswarm service update --constraint-add node.id=={task_node_id} {spec.name}"
            yield f"A copy counts only once you choose its node: `{command}`."
        return
    elif node.spec.availability is not Availability.ACTIVE:
        yield f"Let node {name} run tasks again: `pyswarm node update --availability active {name}`."
    elif is_lost(node):
        yield f"Bring node {name} back. The task then starts by itself."
    else:
        yield f"Make room on node {name}, or change the service so that this node can take it."
    yield (
        f"To move it, stop the services that mount {path}, and copy that folder with its owners from node {name} to "
        "the same path on another node. Then give each of those services that node: "
        f"`pyswarm service update --constraint-add node.id==ID {spec.name}`."
    )


def _start_empty_step(spec: ServiceSpec) -> str:
    return (
        f"If that data is not needed, start with an empty folder: {failover_advice(spec.name)}. "
        "A deploy of a file without that key protects the folder again."
    )


def _wait_warning(snapshot: Snapshot, spec: ServiceSpec, known: HostFolder, folders: Mapping[str, HostFolder]) -> str:
    """`folders` is what the nodes have now, by their ids."""
    node, present = snapshot.node(known.node_id), folders.get(known.node_id)
    needed = known.state or FolderState.EMPTY
    if always_fails_over(spec):
        return ""
    if present is not None and present.state < needed:
        problem, remedy = f"it is {present.state.name.lower()} there now", "Mount its disk, or restore it"
    elif node is None or is_lost(node) or node.spec.availability is not Availability.ACTIVE:
        has_copy = any(other.state >= needed for id, other in folders.items() if id != known.node_id)
        if has_copy and not (known.is_created and present is not None):
            return ""
        problem, remedy = "that node takes no tasks", "Make it available"
    else:
        return ""
    return (
        f"service {spec.name} will wait: it has used host folder {known.path} on node {known.node_name}, and "
        f"{problem}. {remedy}; `pyswarm why {spec.name}` lists other ways after the deploy."
    )


def history_of(snapshot: Snapshot, spec: ServiceSpec) -> StackFolders:
    """The reading that a stack's services share lacks the records of a service that is not in it yet."""
    service = snapshot.service_by_name(spec.name)
    is_in_stack = service is not None and folder_stack(service.spec) == folder_stack(spec)
    if is_in_stack or not locations_of_service(snapshot, spec.name):
        return stack_folders(snapshot, spec)
    return StackFolders(snapshot, spec)


def _waits_for_node(task: Task) -> bool:
    return task.is_live and not task.node_id and known_reason(task.status.reason).code == ReasonCode.DATA_NODE


def _nodes_of(snapshot: Snapshot, spec: ServiceSpec) -> list[Node]:
    constraints = spec.task_template.placement.constraints
    return [node for node in snapshot.nodes() if satisfies(node, constraints)]


def _paths_of(spec: ServiceSpec) -> list[str]:
    return sorted(set(filter(None, map(host_path, mounts_of(spec.task_template)))))


def _folder_on(node: Node, path: str, answer: pb.PathQueryResult) -> HostFolder:
    if path in answer.missing:
        state = FolderState.MISSING
    elif path in answer.empty:
        state = FolderState.EMPTY
    else:
        state = FolderState.FILLED
    return HostFolder(path, state, node_id=node.id, node_name=node_name(node))
