"""Add to a predicted loss of nodes what the scheduler cannot see: host paths, file servers and cluster images (pure).

Simulated agents start every task. A real one does not if its node lacks these.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from pyswarm.common.rules.host_data import host_data_paths, may_hold_data, movable_host_paths
from pyswarm.common.rules.host_folders import DOCKER_SOCKETS, host_path, protected_folders
from pyswarm.common.specs.cluster_volumes import has_cluster_mount
from pyswarm.common.specs.volume_options import is_bind_volume
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.api.explain.loss_scenario import LossScenario
from pyswarm.manager.core.operations.cluster_images import is_up, may_be_in_registry
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_drained, satisfies
from pyswarm.manager.core.tasks.task_data import has_run
from pyswarm.manager.core.volumes.host_folders import project_folders
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.node_loss import DataImpact, NodeLoss, Outcome, ServiceImpact
from pyswarm.proto.model.objects import ClusterImage, Service, Task
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.spec import TaskSpec, images_of, mounts_of
from pyswarm.proto.model.states import FolderState, MountType, TaskState
from pyswarm.proto.model.volumes import BackupTarget


def with_lost_files(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    loss = _with_lost_images(scenario, replace(loss, warnings=(*loss.warnings, *_paths_left_behind(scenario, loss))))
    services = tuple(_with_host_paths_checked(scenario, impact) for impact in loss.services)
    loss = replace(loss, services=services, data=(*loss.data, *_lost_host_paths(scenario)))
    return _with_lost_file_servers(scenario, loss)


def with_unpinned_images(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    """Doubt restarts from an image that was never resolved, since it may have been loaded on the lost node only.

    A registry usually has it, so alerts and drains do not warn of this.
    """
    stored = {image.name for image in scenario.before.all(ClusterImage) if not image.former_since}
    remedy = (
        "If no registry has the image, load it on a manager (`pyswarm image save`, `pyswarm image load`). "
        "Then pin it there: `pyswarm service update --image IMAGE SERVICE`, or deploy its stack again."
    )
    impacts = []
    for impact in loss.services:
        service = scenario.before.service(impact.service_id)
        if service and scenario.node_ids and impact.outcome == Outcome.RESTARTS and impact.name != PROXY_NAME:
            unpinned = (name for name in images_of(service.spec.task_template) if "@" not in name)
            if image := next((name for name in unpinned if name not in stored), ""):
                cause = f"image {image} has no digest, so no registry is known to have it"
                impact = _without_restarts(impact, Outcome.UNCERTAIN, cause, remedy)
        impacts.append(impact)
    return replace(loss, services=tuple(impacts))


def with_stalled_tasks(
    scenario: LossScenario, loss: NodeLoss, service: Service, *, count: int, cause: str, remedy: str
) -> NodeLoss:
    """Record that `count` tasks on the remaining nodes lose their storage."""
    running = sum(map(_is_running, scenario.before.tasks_of_service(service.id)))
    unaffected = ServiceImpact(
        service.id, service.spec.name, Outcome.KEEPS_SERVING, running, running, stack=service.stack
    )
    impacts = {impact.service_id: impact for impact in loss.services}
    impact = impacts.get(service.id, unaffected)
    impact = replace(impact, surviving=max(0, impact.surviving - count))
    impacts[service.id] = _without_restarts(impact, Outcome.STAYS_DOWN, cause, remedy)
    return replace(loss, services=tuple(impacts.values())) if running else loss


def _without_restarts(impact: ServiceImpact, outcome: Outcome, cause: str, remedy: str) -> ServiceImpact:
    outcome = Outcome.KEEPS_SERVING if impact.surviving else outcome
    return replace(impact, outcome=outcome, restarted=0, destinations=(), cause=cause, remedies=(remedy,))


def _with_host_paths_checked(scenario: LossScenario, impact: ServiceImpact) -> ServiceImpact:
    service = scenario.before.service(impact.service_id)
    if service is None or not impact.restarted or not _bound_paths(service.spec.task_template):
        return impact
    for path, node_id, is_missing in _doubtful_paths(scenario, service):
        cause = (
            f"node {name_of_node(scenario.before, node_id)} {'lacks' if is_missing else 'may lack'} host path {path}"
        )
        remedy = f"Keep the files of {path} in a cluster volume or a config, or on storage that each node mounts there."
        return _without_restarts(impact, Outcome.STAYS_DOWN if is_missing else Outcome.UNCERTAIN, cause, remedy)
    return impact


def _doubtful_paths(scenario: LossScenario, service: Service) -> Iterator[tuple[str, str, bool]]:
    """Yield each path that a new task's node has never mounted, that node, and whether the path is elsewhere."""
    before, after, spec, template = scenario.before, scenario.after, service.spec, service.spec.task_template
    old_ids = {task.id for task in before.tasks_of_service(service.id) if has_run(task)}
    started = [task for task in after.tasks_of_service(service.id) if _is_running(task) and task.id not in old_ids]
    slots = {task.node_id: task.slot for task in started}
    if started and not has_cluster_mount(template):  # the real scheduler may choose another node
        others = (node for node in after.nodes() if is_up(node) and not is_drained(node))
        others = (node for node in others if satisfies(node, template.placement.constraints))
        slots |= {node.id: started[0].slot for node in others if node.id not in slots}
    for node_id, slot in slots.items():
        templates = _templates(before, filter(has_run, before.tasks_of_node(node_id)))
        mounted = {path for other in templates for path in _bound_paths(other) if not has_placeholder(path)}
        for path, may_create in _bound_paths(template).items():
            if path not in mounted and path in protected_folders(spec):
                required = project_folders(before, spec).requirement(spec, slot, path, node_id)
                if required.state is not FolderState.MISSING:
                    yield path, node_id, required.is_created
            elif path not in mounted and not may_create:
                yield path, node_id, False


def _bound_paths(template: TaskSpec) -> dict[str, bool]:
    """Return the mounted host paths that not every node has, and whether a node creates each if it is missing."""
    paths = {}
    for mount in mounts_of(template):
        options = {} if mount.volume is None else mount.volume.options
        if mount.type is MountType.BIND or is_bind_volume(options):
            path = host_path(mount) or options.get("device", mount.source)
            is_optional = path.startswith(("/dev/", "/run/", "/tmp/", "/var/run/")) or path.endswith(".sock")
            if (is_optional or may_hold_data(path)) and path not in DOCKER_SOCKETS:
                paths[path] = mount.create_source
    return paths


def _paths_left_behind(scenario: LossScenario, loss: NodeLoss) -> Iterator[str]:
    """Warn of the tasks that leave a node which stays up, as in a drain."""
    for impact in () if scenario.node_ids.issuperset(loss.node_ids) else loss.services:
        service = scenario.view.service(impact.service_id)
        if service is not None and impact.restarted and (paths := movable_host_paths(service.spec)):
            yield (
                f"service {impact.name} moves, and its data in host path {', '.join(sorted(paths))} stays there. "
                "Its next task gets the files of another node, unless the nodes share that path."
            )


def _lost_host_paths(scenario: LossScenario) -> Iterator[DataImpact]:
    """The paths of a global service are left out: they describe or serve their own node."""
    view, users = scenario.view, defaultdict[tuple[str, str], set[str]](set)
    for node_id in scenario.node_ids:
        service_ids = {task.service_id for task in view.tasks_of_node(node_id) if task.is_live and has_run(task)}
        for service in filter(None, map(view.service, service_ids)):
            for path in () if service.spec.mode.is_per_node else host_data_paths(service.spec.task_template):
                users[path, name_of_node(view, node_id)].add(service.spec.name)
    detail = "pyswarm has no copy, so it is lost unless it is on shared storage"
    remedies = ("Keep these files in a volume, which can have a standby and backups.",)
    for (path, node), names in sorted(users.items()):
        yield DataImpact("host path", path, node, tuple(sorted(names)), is_lost=True, detail=detail, remedies=remedies)


def _with_lost_file_servers(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    """Find the NFS and CIFS volumes whose options name a lost node as their server."""
    before = scenario.before
    nodes = filter(None, map(before.node, scenario.node_ids))
    node_ids = {name: node.id for node in nodes for name in (node.status.addr, node.description.hostname) if name}
    for service in scenario.view.services():
        for mount in mounts_of(service.spec.task_template):
            options = {} if mount.volume is None else mount.volume.options
            servers = [option[5:] for option in options.get("o", "").split(",") if option.startswith("addr=")]
            servers += re.findall(r"^(?://)?([^:/]+)[:/]", options.get("device", ""))
            if servers and servers[0] in node_ids:
                cause = f"node {name_of_node(before, node_ids[servers[0]])} is the server of volume {mount.source}"
                count, remedy = len(before.tasks_of_service(service.id)), "Use a cluster volume with a standby."
                loss = with_stalled_tasks(scenario, loss, service, count=count, cause=cause, remedy=remedy)
    return loss


def _with_lost_images(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    before, after = scenario.before, scenario.after
    images = [image for image in before.all(ClusterImage) if not any(map(is_up, map(after.node, image.holders)))]
    users: defaultdict[str, list[Service]] = defaultdict(list)
    for service in before.services() if images else ():
        for key in _image_keys(service.spec.task_template):
            users[key].append(service)
    impacts, data = {impact.service_id: impact for impact in loss.services}, list(loss.data)
    for image in images:
        services = users[image.digest] + ([] if image.former_since else users[image.name])
        tasks = (task for service in services for task in before.tasks_of_service(service.id) if _is_running(task))
        templates = _templates(before, (task for task in tasks if is_up(after.node(task.node_id))))
        if any(image.digest in _image_keys(template) for template in templates):
            continue  # that task's node serves the image too
        item = _image_impact(scenario, image, services)
        is_listed = (services or not image.former_since) and scenario.view.find(ClusterImage, image.id)
        data += [item] if is_listed and item.node else []
        for impact in filter(None, (impacts.get(service.id) for service in services)):
            if impact.restarted:
                cause = f"image {image.name} may be missing: {item.detail}"
                impacts[impact.service_id] = _without_restarts(impact, Outcome.UNCERTAIN, cause, item.remedies[0])
    return replace(loss, services=tuple(impacts.values()), data=tuple(data))


def _image_impact(scenario: LossScenario, image: ClusterImage, services: list[Service]) -> DataImpact:
    """A backup of the cluster has the images that services needed at that time."""
    times = (target.cluster_backup.succeeded_at for target in scenario.before.all(BackupTarget))
    is_backed_up = services and max(times, default=0.0) > image.pushed_at
    source = "a backup of the cluster" if is_backed_up else "its registry" if may_be_in_registry([image]) else ""
    return DataImpact(
        "image",
        image.name,
        ", ".join(name_of_node(scenario.before, id) for id in image.holders if id in scenario.node_ids),
        tuple(sorted(service.spec.name for service in services if scenario.view.service(service.id))),
        is_lost=not source,
        detail="no remaining node holds it" + (f", but {source} may have it" if source else ""),
        remedies=("Push the image to a registry, or wait until `pyswarm image ls --cluster` shows another copy.",),
    )


def _image_keys(template: TaskSpec) -> set[str]:
    """Return the digests of the pinned images, and the names of the others."""
    return {image.rpartition("@")[2] for image in images_of(template)}


def _templates(snapshot: Snapshot, tasks: Iterable[Task]) -> list[TaskSpec]:
    revisions = map(snapshot.revision, {task.revision_id for task in tasks})
    return [revision.task_template for revision in revisions if revision is not None]


def _is_running(task: Task) -> bool:
    return task.is_live and task.state is TaskState.RUNNING
