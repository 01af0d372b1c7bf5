"""Report the services whose volumes are on nodes that a restore or a forced new cluster has removed."""

from typing import Any

from pyswarm.common.stored_paths import is_directory
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.manager.core.volumes.locations import (
    is_pinned_to_data,
    local_volumes,
    reattach_command,
    volumes_of,
)
from pyswarm.manager.core.volumes.relocation import data_node
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import VolumeHome
from pyswarm.proto.paths import NodePaths


def stranded_volumes(snapshot: Snapshot, paths: NodePaths, own_node_id: str) -> list[dict[str, Any]]:
    """Return, for each removed node, the services that wait for it, their volumes, and the command that ends the wait.

    `is_here` is true if this machine has all those volumes; the command then names this node. Only the operator knows
    whether they are the same data, so nothing is reattached here.
    """
    hostnames: dict[str, str] = {}
    services: dict[str, set[str]] = {}
    volumes: dict[str, set[str]] = {}
    for location in snapshot.all(VolumeHome):
        name, _, slot = location.id.rpartition(".")
        service = snapshot.service_by_name(name)
        if service is None or not is_pinned_to_data(snapshot, service) or data_node(snapshot, location.node_id):
            continue
        template = service.spec.task_template
        if not volumes_of(template).isdisjoint(location.volumes):
            hostnames[location.node_id] = location.hostname or location.node_id
            services.setdefault(location.node_id, set()).add(name)
            volumes.setdefault(location.node_id, set()).update(local_volumes(template, name, int(slot)))
    report = []
    for node_id in sorted(hostnames, key=hostnames.__getitem__):
        values = {".Node.ID": node_id, ".Node.Hostname": hostnames[node_id]}
        names = sorted(expand_placeholders(volume, values) for volume in volumes[node_id])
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
