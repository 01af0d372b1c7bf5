"""The values of a task's placeholders, such as `{{.Task.Name}}` (no I/O)."""

from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.network.port import LOOPBACK


def template_values(accepted: AcceptedTask, node_id: str, node: NodeDescription, address: str = "") -> dict[str, str]:
    """Return the values of a task's placeholders. `address` is the task's on its first network, if it has one."""
    task = accepted.task
    node_address = node.data_path.address if node.data_path is not None else ""
    if not address:
        is_on_host = any(network.network_name == HOST for network in accepted.spec.networks)
        address = node_address if is_on_host else LOOPBACK
    return {
        ".Service.ID": task.service_id,
        ".Service.Name": accepted.service_name,
        ".Node.ID": node_id,
        ".Node.Hostname": task.node_hostname or node.hostname,
        ".Node.Address": node_address,
        ".Node.Platform.OS": node.platform.os,
        ".Node.Platform.Architecture": node.platform.architecture,
        ".Task.ID": task.id,
        ".Task.Name": task_name(accepted),
        ".Task.Slot": str(task.slot),
        ".Task.Address": address,
    }


def task_name(accepted: AcceptedTask) -> str:
    """Return `service.slot.task`, or with the node instead of the slot for a global service (SwarmKit api/naming)."""
    task = accepted.task
    return f"{accepted.service_name}.{task.slot or task.node_id}.{task.id}"
