"""Plan `network connect` and `network disconnect`: a container's attachment to an overlay network (pure).

An attachment belongs to one container; the task that replaces it does not inherit it. Managers know a standalone
container only by its attachments, which its node requests at each start and releases afterwards.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common.values.subnets import parse_address, parse_subnet
from pyswarm.manager.core.allocator.hosts import NETWORK_FULL_REMEDY, address_for, hosts_of, no_address_reason
from pyswarm.manager.core.operations.network_removal import container_name
from pyswarm.manager.core.tasks.network_support import NetworkRequirement, why_unsupported
from pyswarm.manager.store.changes import Create, Delete, Expect, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, ResourceExhausted
from pyswarm.proto.model.networks import HOST, NONE
from pyswarm.proto.model.objects import Attachment, Network, Node, Task
from pyswarm.proto.model.states import TaskState


def attachment_id(container_id: str, network_id: str) -> str:
    """Return a deterministic id, so that the store accepts only one of two concurrent requests."""
    return f"{container_id}.{network_id}"


def connect(
    snapshot: Snapshot, network: Network, task: Task, *, aliases: Sequence[str] = (), address: str = ""
) -> Plan:
    """Attach the container of a running task to an attachable network, at `address` if one is given.

    Raises FailedPrecondition, AlreadyExists, InvalidArgument, ResourceExhausted.
    """
    name = container_name(snapshot, task)
    _check_connectable(snapshot, network, task, name)
    request = Attachment(
        "", node_id=task.node_id, container_id=task.id, name=name, address=address, aliases=tuple(aliases)
    )
    return _plan_attach(snapshot, network, request)


def connect_standalone(snapshot: Snapshot, network: Network, node: Node, request: Attachment) -> Plan:
    """Attach a standalone container on `node`. A repeated request keeps its address unless it names another.

    `request` has the container, name, aliases and address. Raises as `connect` does.
    """
    if not network.spec.attachable:
        raise FailedPrecondition(
            f"network {network.spec.name} is not manually attachable",
            remedy="Use a network that was made with --attachable.",
        )
    _check_node_support(node, network)
    existing = snapshot.find(Attachment, attachment_id(request.container_id, network.id))
    if existing is None:
        return _plan_attach(snapshot, network, replace(request, node_id=node.id))
    if existing.node_id != node.id:
        raise AlreadyExists(
            f"another node has a container {request.container_id} on network {network.spec.name}",
            remedy="Remove the container, and create it again.",
        )
    address = existing.address
    if request.address not in ("", address):
        address = _requested_address(snapshot, network, request.address)
    changed = replace(existing, name=request.name, aliases=tuple(dict.fromkeys(request.aliases)), address=address)
    return Plan((Update(changed),), why=f"{request.name} was connected to network {network.spec.name} again")


def disconnect_standalone(snapshot: Snapshot, network: Network, container_id: str, *, node_id: str | None) -> Plan:
    """Raises FailedPrecondition unless the container is attached; if `node_id` is given, on that node."""
    attachment, network_name = snapshot.find(Attachment, attachment_id(container_id, network.id)), network.spec.name
    if attachment is None or node_id not in (None, attachment.node_id):
        raise FailedPrecondition(
            f"container {container_id} is not connected to network {network_name}",
            remedy=f"`pyswarm network inspect {network_name}` lists the connected containers.",
        )
    delete = Delete("attachment", attachment.id, attachment.version)
    return Plan((delete,), why=f"{attachment.name} was disconnected from network {network_name}")


def _plan_attach(snapshot: Snapshot, network: Network, request: Attachment) -> Plan:
    if request.address:
        address = _requested_address(snapshot, network, request.address)
    else:
        address = address_for(snapshot, network, request.name)
    if not address:
        raise ResourceExhausted(str(no_address_reason(network)), remedy=NETWORK_FULL_REMEDY)
    id, aliases = attachment_id(request.container_id, network.id), tuple(dict.fromkeys(request.aliases))
    attachment = replace(request, id=id, network_id=network.id, address=address, aliases=aliases)
    changes = (Expect("network", network.id, network.version), Create(attachment))
    return Plan(changes, why=f"{request.name} was connected to network {network.spec.name}")


def disconnect(snapshot: Snapshot, network: Network, task: Task) -> Plan:
    """Raises FailedPrecondition unless the container was connected by hand."""
    name, network_name = container_name(snapshot, task), network.spec.name
    attachment = snapshot.find(Attachment, attachment_id(task.id, network.id))
    if attachment is not None:
        delete = Delete("attachment", attachment.id, attachment.version)
        return Plan((delete,), why=f"{name} was disconnected from network {network_name}")
    if network.id in _service_networks(snapshot, task):
        raise FailedPrecondition(
            f"container {name} is on network {network_name} because its service is attached to it",
            remedy=(
                f"Detach the service: `pyswarm service update --network-rm {network_name} {name.partition('.')[0]}`."
            ),
        )
    raise FailedPrecondition(
        f"container {name} is not connected to network {network_name}",
        remedy=f"`pyswarm network inspect {network_name}` lists the connected containers.",
    )


def _service_networks(snapshot: Snapshot, task: Task) -> list[str]:
    revision = snapshot.revision_of(task)
    return [network.network_id for network in revision.task_template.networks] if revision is not None else []


def _check_connectable(snapshot: Snapshot, network: Network, task: Task, name: str) -> None:
    network_name, node = network.spec.name, snapshot.node(task.node_id)
    service_networks = _service_networks(snapshot, task)
    command = f"`pyswarm service update --network-add {network_name} {name.partition('.')[0]}`"
    if not network.spec.attachable:
        raise FailedPrecondition(
            f"network {network_name} is not manually attachable",
            remedy=f"Put the whole service on it, {command}, or use a network that was made with --attachable.",
        )
    if node is None or not task.is_wanted or not TaskState.STARTING <= task.state <= TaskState.RUNNING:
        raise FailedPrecondition(
            f"container {name} is not running, or is about to stop", remedy="Connect its replacement instead."
        )
    if network.id in service_networks or snapshot.find(Attachment, attachment_id(task.id, network.id)) is not None:
        raise AlreadyExists(
            f"container {name} is on network {network_name} already",
            remedy="To give it another address or other aliases, disconnect it first.",
        )
    if exclusive := next((id for id in service_networks if id in (HOST, NONE)), ""):
        raise FailedPrecondition(
            f"container {name} is on network {exclusive}, which cannot be combined with other networks",
            remedy=f"Take its service off {exclusive} first.",
        )
    _check_node_support(node, network)


def _check_node_support(node: Node, network: Network) -> None:
    requirement = NetworkRequirement.ENCRYPTION if network.spec.is_encrypted else NetworkRequirement.OVERLAY
    if reason := why_unsupported(node, requirement):
        host = node.description.hostname or node.id
        raise FailedPrecondition(
            f"node {host} cannot carry network {network.spec.name}: {reason}",
            remedy="Install what the node lacks, or connect a container on another node.",
        )


def _requested_address(snapshot: Snapshot, network: Network, text: str) -> str:
    """Validate a requested address. It may lie outside the network's IP range, where no task ever gets it."""
    address, subnet, network_name = parse_address(text), parse_subnet(network.subnets[0].subnet), network.spec.name
    if address not in subnet or address in (subnet.network_address, subnet.broadcast_address):
        raise InvalidArgument(
            f"{text} is not a valid host address on network {network_name}",
            remedy=f"Give one from {subnet[1]} to {subnet[-2]}.",
        )
    if int(address) in hosts_of(network).reserved or snapshot.holder_of(str(address)):
        raise AlreadyExists(
            f"address {address} is already in use on network {network_name}",
            remedy="Give another address, or omit it to get a free one.",
        )
    return str(address)
