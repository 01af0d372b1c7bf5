"""List the volumes of a node that hold service data, even while no task of the service is on the node (pure).

The list is sent to the node, so that pruning there does not treat these volumes as unused.
"""

from collections.abc import Iterator

from pyswarm.common.template.placeholders import expand_placeholders, has_placeholder
from pyswarm.manager.scheduler.volume_placement import volumes_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Service, VolumeHome


def service_volumes_on(snapshot: Snapshot, node_id: str) -> Iterator[tuple[str, str]]:
    """Yield the name of each volume, and of the service that has its data in it."""
    node = snapshot.node(node_id)
    for location in snapshot.found_by(VolumeHome, "node", node_id):
        name, _, slot = location.id.rpartition(".")
        service = snapshot.service_by_name(name)
        if service is None or node is None:
            continue
        for volume in sorted(volumes_of(service.spec.task_template).intersection(location.volumes)):
            volume_name = expand_placeholders(volume, _values(service, slot, node))
            # A volume named after a single task is never reused by another.
            if not has_placeholder(volume_name):
                yield volume_name, name


def _values(service: Service, slot: str, node: Node) -> dict[str, str]:
    return {
        ".Service.ID": service.id,
        ".Service.Name": service.spec.name,
        ".Node.ID": node.id,
        ".Node.Hostname": node.description.hostname,
        ".Node.Platform.OS": node.description.platform.os,
        ".Node.Platform.Architecture": node.description.platform.architecture,
        ".Task.Slot": slot,
    }
