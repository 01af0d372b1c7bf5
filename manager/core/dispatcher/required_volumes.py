"""The `local` volumes and host folders that a node must have, because services have written them (pure).

The node checks them before it creates a volume for a container (`common/node/required_volumes.py`), and before it
starts a task (`worker/agent/tasks/host_folders.py`).
"""

from collections.abc import Iterator
from itertools import count, takewhile

from msgspec.structs import replace

from pyswarm.common.rules.agent_features import HOST_FOLDERS
from pyswarm.common.rules.host_folders import data_folders, protected_folders
from pyswarm.common.rules.mount_claims import slot_values
from pyswarm.common.specs.volume_options import VOLUMES_OF_LABEL
from pyswarm.common.template.placeholders import expand_placeholders, has_placeholder
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.manager.core.volumes.host_folders import project_folders
from pyswarm.manager.core.volumes.locations import (
    is_pinned_to_data,
    keeps_data,
    name_on_node,
    volume_location_id,
    written_directories,
)
from pyswarm.manager.core.volumes.relocation import data_node, relocation_of
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.objects import Node, Revision, Service, Task, VolumeHome
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import TaskState


def required_volumes_on(snapshot: Snapshot, node_id: str) -> dict[str, RequiredVolume]:
    """Return the node's required volumes, by name."""
    node, required = snapshot.node(node_id), dict[str, RequiredVolume]()
    for location in _locations_on(snapshot, node) if node is not None else ():
        service_name, _, slot = location.id.rpartition(".")
        service = snapshot.service_by_name(service_name) if location.written_volumes else None
        if service is None or not is_pinned_to_data(snapshot, service):
            continue
        for source in sorted(written_directories(service.spec.task_template).intersection(location.written_volumes)):
            name = name_on_node(expand_placeholders(source, slot_values(service_name, int(slot))), node)
            was_moved = relocation_of(snapshot, name, location.node_id, used_at=location.updated_at) is not None
            if not has_placeholder(name) and not was_moved and (name not in required or required[name].is_inherited):
                required[name] = RequiredVolume(service_name, is_inherited=location.writer_id != service.id)
    return required


def with_required_folders(snapshot: Snapshot, task: Task, revision: Revision) -> Task:
    """Return the task as its node gets it. Until it starts, the requirements follow what its predecessor reports."""
    is_admitted = task.state >= TaskState.STARTING and task.status.folders
    if is_admitted or not task.is_live or not mounts_of(revision.task_template):
        return task
    service = snapshot.service(task.service_id)
    if service is None or not protected_folders(service.spec) or not can_store(snapshot, "TaskStatus.folders"):
        return task
    node = snapshot.node(task.node_id)
    if node is None or HOST_FOLDERS not in node.description.features:
        return task
    folders, paths = project_folders(snapshot, service.spec), data_folders(revision.task_template)
    return replace(
        task, required_folders=tuple(folders.requirement(service.spec, task.slot, p, node.id) for p in paths)
    )


def nodes_with_changed_requirements(event: Event, snapshot: Snapshot) -> set[str]:
    """Return the nodes that must learn of a service's event although none of their tasks may change."""
    old, new = event.old if event.action == "update" else event.object, event.object
    if not isinstance(old, Service) or not isinstance(new, Service):
        return set()
    if not (keeps_data(old.spec.task_template) or protected_folders(old.spec)):
        return set()
    if event.action == "update" and _volume_requirements(old) == _volume_requirements(new):
        return set()
    locations = (snapshot.find(VolumeHome, volume_location_id(old.spec.name, slot)) for slot in count(1))
    node_ids = {location.node_id for location in takewhile(bool, locations) if location is not None}
    node_ids.update(task.node_id for task in snapshot.tasks_of_service(old.id))
    return {node.id for id in node_ids if id and (node := data_node(snapshot, id)) is not None}


def _volume_requirements(service: Service) -> tuple[object, ...]:
    return service.spec.volume_policy, written_directories(service.spec.task_template)


def _locations_on(snapshot: Snapshot, node: Node) -> Iterator[VolumeHome]:
    """Yield the volume locations on a node, and on removed nodes that its labels claim (a label may be wrong)."""
    yield from snapshot.found_by(VolumeHome, "node", node.id)
    for label in node.spec.labels:
        if label.startswith(VOLUMES_OF_LABEL) and snapshot.node(id := label.removeprefix(VOLUMES_OF_LABEL)) is None:
            yield from snapshot.found_by(VolumeHome, "node", id)
