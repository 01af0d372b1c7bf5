"""The `local` volumes and host folders that a node must have, because services have written them (pure).

The node checks them before it creates a volume for a container (`common/node/required_volumes.py`), and before it
starts a task (`worker/agent/tasks/host_folders.py`).
"""

from collections import defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import HOST_FOLDERS
from pyswarm.common.rules.storage.host_folders import protected_folders
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.manager.core.tasks.revisions import spec_of_revision
from pyswarm.manager.core.tasks.task_data import (
    MountReader,
    data_node,
    data_node_id,
    folders_of_slot,
    name_in_slot,
    name_on_node,
    templates_in_use,
    written_directories,
)
from pyswarm.manager.core.volumes.host_folders import stack_folders
from pyswarm.manager.core.volumes.locations import (
    locations_of_service,
    locations_on,
    services_needing,
    waits_for_data,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage, location_id
from pyswarm.proto.model.objects import Revision, Service, Task
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import TaskState


def required_volumes_on(snapshot: Snapshot, node_id: str) -> dict[str, RequiredVolume]:
    """Return the node's required volumes, by name."""
    node, required = snapshot.node(node_id), dict[str, RequiredVolume]()
    for location in locations_on(snapshot, node_id) if node is not None else ():
        name = name_on_node(location.storage.name, node)
        for service, use in services_needing(snapshot, location):
            is_open = name not in required or required[name].is_inherited
            if is_open and not has_placeholder(name) and _must_exist(snapshot, service, use, location.storage):
                is_inherited = use.service_id != service.id or use.was_unmounted
                required[name] = RequiredVolume(use.service_name, is_inherited)
    return required


def _must_exist(snapshot: Snapshot, service: Service, use: DataUse, storage: Storage) -> bool:
    if not use.has_run or use.is_read_only or service.spec.mode.is_per_node or not waits_for_data(service):
        return False
    sources = (source for template in templates_in_use(snapshot, service) for source in written_directories(template))
    return any(name_in_slot(source, use.service_name, use.slot) == storage.name for source in sources)


def unrecorded_task_ids(snapshot: Snapshot, node_id: str, tasks: Iterable[Task]) -> set[str]:
    """Return the newly assigned tasks that the node must not get yet, because their data would be on no record."""
    missing: defaultdict[Storage, set[str]] = defaultdict(set)
    mounts = MountReader(snapshot)
    for task in tasks:
        if task.state is TaskState.ASSIGNED and task.is_wanted:
            for storage, _ in mounts.of_task(task):
                missing[storage].add(task.id)

    for storage, task_ids in missing.items():
        if (location := snapshot.find(DataLocation, location_id(storage, node_id))) is not None:
            task_ids.difference_update(use.task_id for use in location.tasks)
    return set().union(*missing.values())


def with_required_folders(snapshot: Snapshot, task: Task, revision: Revision) -> Task:
    """Return the task as its node gets it. Until it starts, the requirements follow what its predecessor reports."""
    is_admitted = task.state >= TaskState.STARTING and task.status.folders
    if is_admitted or not task.is_live or not mounts_of(revision.task_template):
        return task
    service = snapshot.service(task.service_id)
    spec = None if service is None else spec_of_revision(service, revision)
    if spec is None or not protected_folders(spec):
        return task
    node = snapshot.node(task.node_id)
    if node is None or HOST_FOLDERS not in node.description.features:
        return task

    folders = stack_folders(snapshot, spec)
    paths = folders_of_slot(revision.task_template, spec.name, task.slot)
    return replace(task, required_folders=tuple(folders.requirement(spec, task.slot, path, node.id) for path in paths))


def nodes_with_changed_requirements(event: Event, snapshot: Snapshot) -> set[str]:
    """Return the nodes that must learn of an event although none of their tasks may change."""
    if isinstance(event.object, DataLocation):
        return {data_node_id(snapshot, event.object.node_id)}

    old, new = event.old if event.action == "update" else event.object, event.object
    if not isinstance(old, Service) or not isinstance(new, Service):
        return set()
    if not (mounts_of(old.spec.task_template) or mounts_of(new.spec.task_template) or old.fallback_version):
        return set()
    if event.action == "update" and _volume_requirements(old) == _volume_requirements(new):
        return set()
    node_ids = {location.node_id for location in locations_of_service(snapshot, old.spec.name)}
    if mounts_of(old.spec.task_template):
        node_ids.update(task.node_id for task in snapshot.tasks_of_service(old.id))
    return {node.id for id in node_ids if id and (node := data_node(snapshot, id)) is not None}


def _volume_requirements(service: Service) -> tuple[object, ...]:
    return always_fails_over(service.spec), service.fallback_version, written_directories(service.spec.task_template)
