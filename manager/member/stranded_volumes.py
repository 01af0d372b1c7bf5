"""Report the services whose volumes are on nodes that a restore or a forced new cluster has removed."""

from typing import Any

from pyswarm.common.stored_paths import is_directory
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.core.volumes.locations import (
    is_pinned_to_data,
    reattach_command,
    services_needing,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, StorageKind
from pyswarm.proto.paths import NodePaths


def stranded_volumes(snapshot: Snapshot, paths: NodePaths, own_node_id: str) -> list[dict[str, Any]]:
    """Return, for each removed node, the services that wait for it, their volumes, and the command that ends the wait.

    `is_here` is true if this machine has all those volumes; the command then names this node. Only the operator knows
    whether they are the same data, so nothing is reattached here.
    """
    hostnames: dict[str, str] = {}
    services: dict[str, set[str]] = {}
    volumes: dict[str, set[str]] = {}
    for location in snapshot.all(DataLocation):
        if location.storage.kind is not StorageKind.VOLUME or data_node(snapshot, location.node_id) is not None:
            continue
        for service, _ in services_needing(snapshot, location):
            if is_pinned_to_data(snapshot, service):
                hostnames[location.node_id] = location.node_name or location.node_id
                services.setdefault(location.node_id, set()).add(service.spec.name)
                volumes.setdefault(location.node_id, set()).add(location.name_on_node)
    report = []
    for node_id in sorted(hostnames, key=hostnames.__getitem__):
        names = sorted(name for name in volumes[node_id] if not has_placeholder(name))
        is_here = bool(names) and all(is_directory(paths.volumes / name) for name in names)
        report.append(
            {
                "node": hostnames[node_id],
                "services": sorted(services[node_id]),
                "volumes": names,
                "is_here": is_here,
                "command": reattach_command(node_id, own_node_id if is_here else "NODE"),
            }
        )
    return report
