"""Add to a predicted loss of nodes what the scheduler cannot see: host paths, file servers and cluster images (pure).

Simulated agents start every task. A real one does not if its node lacks these.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.storage.host_data import host_data_paths, may_hold_data, written_folders
from pyswarm.common.rules.storage.host_folders import DOCKER_SOCKETS, host_path, protected_folders, shortcoming
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.common.specs.storage.failover import failover_advice
from pyswarm.common.specs.storage.volume_options import is_bind_volume
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.api.explain.loss_scenario import LossScenario
from pyswarm.manager.core.operations.cluster_images import is_up, may_be_in_registry
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_drained, satisfies
from pyswarm.manager.core.tasks.task_data import has_run, name_in_slot
from pyswarm.manager.core.volumes.host_folders import stack_folders
from pyswarm.manager.core.volumes.locations import locations_on
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.node_loss import DataImpact, NodeLoss, Outcome, ServiceImpact
from pyswarm.proto.model.objects import ClusterImage, HostFolder, Service, Task
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.spec import Mount, TaskSpec, images_of, mounts_of
from pyswarm.proto.model.states import FolderState, MountType, TaskState
from pyswarm.proto.model.volumes import BackupTarget


class _DoubtfulPath(NamedTuple):
    """A host path that a node has never mounted. With `is_missing`, it is known to exist only on another node."""

    path: str
    node_id: str
    is_missing: bool


def with_lost_files(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    loss = _with_lost_images(scenario, loss)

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
        restarts_after_loss = bool(scenario.node_ids) and impact.outcome == Outcome.RESTARTS
        if service is not None and restarts_after_loss and impact.name != PROXY_NAME:
            unpinned = (name for name in images_of(service.spec.task_template) if "@" not in name)
            image = next((name for name in unpinned if name not in stored), "")
            if image:
                cause = f"image {image} has no digest, so no registry is known to have it"
                impact = _without_restarts(impact, Outcome.UNCERTAIN, cause, remedy)
        impacts.append(impact)
    return replace(loss, services=tuple(impacts))


def with_stalled_tasks(
    scenario: LossScenario, loss: NodeLoss, service: Service, *, count: int, cause: str, remedy: str
) -> NodeLoss:
    """Record that `count` tasks on the remaining nodes lose their storage."""
    running = sum(map(_is_running, scenario.before.tasks_of_service(service.id)))
    if not running:
        return loss

    unaffected = ServiceImpact(
        service.id, service.spec.name, Outcome.KEEPS_SERVING, running, running, stack=service.stack
    )
    impacts = {impact.service_id: impact for impact in loss.services}
    impact = impacts.get(service.id, unaffected)
    impact = replace(impact, surviving=max(0, impact.surviving - count))
    impacts[service.id] = _without_restarts(impact, Outcome.STAYS_DOWN, cause, remedy)
    return replace(loss, services=tuple(impacts.values()))


def _without_restarts(impact: ServiceImpact, outcome: Outcome, cause: str, remedy: str) -> ServiceImpact:
    outcome = Outcome.KEEPS_SERVING if impact.surviving else outcome
    return replace(impact, outcome=outcome, restarted=0, destinations=(), cause=cause, remedies=(remedy,))


def _with_host_paths_checked(scenario: LossScenario, impact: ServiceImpact) -> ServiceImpact:
    """Withdraw the promise of a restart if a node that the service may get is not known to have its host paths."""
    service = scenario.before.service(impact.service_id)
    if service is None or not impact.restarted or not _bound_paths(service.spec.task_template):
        return impact
    doubt = next(_doubtful_paths(scenario, service), None)
    if doubt is None:
        return impact

    path = doubt.path
    node = name_of_node(scenario.before, doubt.node_id)
    remedy = f"Keep the files of {path} in a cluster volume or a config, or on storage that each node mounts there."
    if doubt.is_missing:
        impact = _without_restarts(impact, Outcome.STAYS_DOWN, f"node {node} lacks host path {path}", remedy)
    else:
        impact = _without_restarts(impact, Outcome.UNCERTAIN, f"node {node} may lack host path {path}", remedy)

    if path not in written_folders(service.spec):
        return impact
    last_resort = f"If those files are not needed, let it start on an empty folder: {failover_advice(impact.name)}."
    return replace(impact, remedies=(remedy, last_resort))


def _doubtful_paths(scenario: LossScenario, service: Service) -> Iterator[_DoubtfulPath]:
    """Yield the paths without which a new task does not start, and that its node has never mounted."""
    before = scenario.before
    spec = service.spec
    for node_id, slot in _possible_nodes(scenario, service).items():
        mounted = _paths_mounted_on(before, node_id)
        for path, may_create in _bound_paths(spec.task_template).items():
            if path in protected_folders(spec):
                required = stack_folders(before, spec).requirement(
                    spec, slot, name_in_slot(path, spec.name, slot), node_id
                )
                if any(shortcoming(required, own) for own in _own_folders(before, node_id, required.path)):
                    yield _DoubtfulPath(path, node_id, is_missing=True)
                elif path not in mounted and required.state is not FolderState.MISSING:
                    yield _DoubtfulPath(path, node_id, is_missing=required.is_created)
            elif path not in mounted and not may_create:
                yield _DoubtfulPath(path, node_id, is_missing=False)


def _own_folders(snapshot: Snapshot, node_id: str, path: str) -> list[HostFolder]:
    """Return on which disk the node's tasks have found the path. Its content may have changed since."""
    records = (location for location in locations_on(snapshot, node_id) if location.name_on_node == path)
    return [HostFolder(path, disk_id=location.disk_id) for location in records]


def _possible_nodes(scenario: LossScenario, service: Service) -> dict[str, int]:
    """Return the ids of the nodes on which a new task may start, each with its slot. The simulated ones come first."""
    template = service.spec.task_template
    old_ids = {task.id for task in scenario.before.tasks_of_service(service.id) if has_run(task)}
    running = filter(_is_running, scenario.after.tasks_of_service(service.id))
    started = [task for task in running if task.id not in old_ids]

    slots = {task.node_id: task.slot for task in started}
    if not started or has_cluster_mount(template):
        return slots

    # The real scheduler may choose another node.
    for node in scenario.after.nodes():
        if is_up(node) and not is_drained(node) and satisfies(node, template.placement.constraints):
            slots.setdefault(node.id, started[0].slot)
    return slots


def _paths_mounted_on(snapshot: Snapshot, node_id: str) -> set[str]:
    """Return the host paths with which any task has run on a node."""
    templates = _templates(snapshot, filter(has_run, snapshot.tasks_of_node(node_id)))
    return {path for template in templates for path in _bound_paths(template) if not has_placeholder(path)}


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


def _lost_host_paths(scenario: LossScenario) -> Iterator[DataImpact]:
    """The paths of a global service are left out: they describe or serve their own node."""
    view = scenario.view
    users: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    for node_id in scenario.node_ids:
        service_ids = {task.service_id for task in view.tasks_of_node(node_id) if task.is_live and has_run(task)}
        for service in filter(None, map(view.service, service_ids)):
            if service.spec.mode.is_per_node:
                continue
            for path in host_data_paths(service.spec.task_template):
                users[path, name_of_node(view, node_id)].add(service.spec.name)

    detail = "pyswarm has no copy, so it is lost unless it is on shared storage"
    remedies = ("Keep these files in a volume, which can have a standby and backups.",)
    for (path, node), names in sorted(users.items()):
        yield DataImpact("host path", path, node, tuple(sorted(names)), is_lost=True, detail=detail, remedies=remedies)


def _with_lost_file_servers(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    """Find the NFS and CIFS volumes whose options name a lost node as their server."""
    before = scenario.before
    lost_nodes = filter(None, map(before.node, scenario.node_ids))
    lost_servers = {
        host: node.id for node in lost_nodes for host in (node.status.addr, node.description.hostname) if host
    }

    for service in scenario.view.services():
        for mount in mounts_of(service.spec.task_template):
            node_id = lost_servers.get(_file_server(mount))
            if node_id is None:
                continue
            loss = with_stalled_tasks(
                scenario,
                loss,
                service,
                count=len(before.tasks_of_service(service.id)),
                cause=f"node {name_of_node(before, node_id)} is the server of volume {mount.source}",
                remedy="Use a cluster volume with a standby.",
            )
    return loss


def _file_server(mount: Mount) -> str:
    """Return the host in `o=addr=HOST`, or else in `device=HOST:/path` or `device=//HOST/share`; "" if none has one."""
    options = {} if mount.volume is None else mount.volume.options
    for option in options.get("o", "").split(","):
        if option.startswith("addr="):
            return option.removeprefix("addr=")

    match = re.match(r"(?://)?([^:/]+)[:/]", options.get("device", ""))
    return match[1] if match else ""


def _with_lost_images(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    """List the cluster images that no remaining node has, and doubt the restarts that need them."""
    impacts = {impact.service_id: impact for impact in loss.services}
    data = list(loss.data)
    for image, users in _lost_images(scenario):
        image_impact = _image_impact(scenario, image, users)

        is_needed = bool(users) or not image.former_since
        is_visible = scenario.view.find(ClusterImage, image.id) is not None
        was_on_lost_node = bool(image_impact.node)
        if is_needed and is_visible and was_on_lost_node:
            data.append(image_impact)

        cause = f"image {image.name} may be missing: {image_impact.detail}"
        for service in users:
            impact = impacts.get(service.id)
            if impact is not None and impact.restarted:
                impacts[service.id] = _without_restarts(impact, Outcome.UNCERTAIN, cause, image_impact.remedies[0])
    return replace(loss, services=tuple(impacts.values()), data=tuple(data))


def _lost_images(scenario: LossScenario) -> Iterator[tuple[ClusterImage, list[Service]]]:
    """Yield each cluster image that no remaining node serves, with the services that use it."""
    unheld = [
        image
        for image in scenario.before.all(ClusterImage)
        if not any(is_up(scenario.after.node(node_id)) for node_id in image.holders)
    ]
    if not unheld:
        return

    users_by_key: defaultdict[str, list[Service]] = defaultdict(list)
    for service in scenario.before.services():
        for key in _image_keys(service.spec.task_template):
            users_by_key[key].append(service)

    for image in unheld:
        users = list(users_by_key[image.digest])
        if not image.former_since:  # its name still points to it
            users += users_by_key[image.name]
        if not _runs_on_remaining_node(scenario, image, users):
            yield image, users


def _runs_on_remaining_node(scenario: LossScenario, image: ClusterImage, users: Sequence[Service]) -> bool:
    """A node that runs an image serves it too, although it is not one of the holders."""
    tasks = (task for service in users for task in scenario.before.tasks_of_service(service.id))
    surviving = (task for task in tasks if _is_running(task) and is_up(scenario.after.node(task.node_id)))
    return any(image.digest in _image_keys(template) for template in _templates(scenario.before, surviving))


def _image_impact(scenario: LossScenario, image: ClusterImage, services: list[Service]) -> DataImpact:
    # A backup of the cluster has the images that services needed at that time.
    backup_times = (target.cluster_backup.succeeded_at for target in scenario.before.all(BackupTarget))
    if services and max(backup_times, default=0.0) > image.pushed_at:
        source = "a backup of the cluster"
    elif may_be_in_registry([image]):
        source = "its registry"
    else:
        source = ""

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
