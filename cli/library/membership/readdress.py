"""`pyswarm node update --advertise-addr`, `--manager-addr`, `--raft-port` and `--close-former-ports`, for this node.

pyswarmd makes the change, because the managers may be unreachable from the old address. They learn the new one from the
node.
"""

import asyncio
import socket
from collections.abc import Collection, Mapping, Sequence
from ipaddress import ip_address
from typing import Any

from msgspec import Struct

from pyswarm.cli import notices
from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.daemon import ensure_running
from pyswarm.cli.client.local.local_only import own_node_record
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.library.membership.join import path_warnings
from pyswarm.cli.library.path_checks.moved_managers import probe_moved_managers
from pyswarm.cli.library.path_checks.path_findings import path_findings
from pyswarm.cli.settings import Settings
from pyswarm.common.node.addresses import with_port
from pyswarm.common.node.advertising import direct_manager_addresses, resolve
from pyswarm.common.node.manager_ports import listening_ports
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.rpc.manager_identity import manager_id_at
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.hosts import is_dns_name, without_port
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError, Unavailable
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.ports import API_PORT

TIMEOUT_SECONDS = 180.0

_RECONNECT_POLLS, _POLL_SECONDS = 20, 0.25

_PLACEHOLDERS = frozenset({"HOST", "ADDRESS", "MANAGER_ADDRESS", "OTHER_MANAGER"})
"""What our remedies and guides write after `--manager-addr`. Each is a valid DNS name."""

_PENDING = (
    "It keeps trying, and rejoins once most managers have been given their new addresses. If they have, check "
    "--manager-addr and the firewalls. `pyswarm info` shows the state."
)


class AddressChange(Struct, frozen=True, kw_only=True):
    """What the flags ask for. `advertised` and `ports` are fields of pyswarmd's request. What they omit is kept."""

    advertised: Mapping[str, str]
    ports: Mapping[str, int]
    managers: Sequence[str]

    @property
    def host(self) -> str:
        """The new DNS name or address of this node, or ""."""
        return self.advertised.get("advertise_name") or self.advertised.get("advertise_addr", "")

    def changes_ports_of(self, record: NodeRecord) -> bool:
        return any(getattr(record, field) != port for field, port in self.ports.items())

    def as_flags(self) -> str:
        address = self.host
        if "port" in self.ports:
            address = with_port(address, self.ports["port"]) if address else f":{self.ports['port']}"

        flags = [
            ("--advertise-addr", address),
            ("--data-path-addr", self.advertised.get("data_path_addr")),
            ("--raft-port", self.ports.get("raft_port")),
            *(("--manager-addr", manager) for manager in self.managers),
        ]
        return " ".join(f"{flag} {value}" for flag, value in flags if value)


async def readdress(settings: Settings, name: str, change: AddressChange) -> None:
    """Return once the node takes part in its cluster again.

    With new addresses of managers, only warn if the node is not back yet: the quorum may need other nodes first.

    Raises:
        InvalidArgument: `name` is another machine's node, or an address cannot be a manager's.
        FailedPrecondition: this machine belongs to no cluster, or a new port is in use.
        Unavailable: the node did not reconnect to its cluster. A new address is kept; new ports alone are not.
    """
    status = await _own_status(settings, name, change.as_flags())
    is_manager = status.get("role") == "manager"
    address = change.host or status.get("advertise_name") or status.get("advertise_addr", "")
    hints = _manager_hints(change.managers, status) if change.managers else []
    await _refuse_placeholders(hints)

    before_new_ports = _record_if_ports_change(settings, change)
    if not is_manager and change.host in map(without_port, hints):
        raise InvalidArgument(
            f"this node is a worker, so {change.host} cannot be both its address and a manager's",
            remedy="Give --advertise-addr this machine's own address. Nothing was changed.",
        )
    if is_manager and before_new_ports is not None:
        port = change.ports.get("port", before_new_ports.port)
        raft_port = change.ports.get("raft_port", before_new_ports.raft_port)
        await _check_not_published(settings, listening_ports(port, raft_port))

    fields: dict[str, Any] = {**change.advertised, **change.ports}
    if hints:
        fields["manager_hints"] = hints
    try:
        pending_reason = (await _change(settings, **fields)).get("pending")
        if is_manager and not pending_reason:
            await _check_reachable(settings, address)
    except Unavailable as error:
        # At a new address the former ports would not help: the machine has moved regardless.
        if is_manager and before_new_ports is not None and address == before_new_ports.advertised_host:
            raise await _restore_ports(settings, before_new_ports, error) from error
        raise

    if pending_reason:
        warning = f"the addresses are saved, but this node is not back in its cluster yet: {pending_reason}. {_PENDING}"
        notices.warn(warning)
    else:
        notices.warn_each(await _silent_manager_warnings(hints, own_host=address))
        notices.warn_each(await _warnings_after_rejoining(settings, change))
    if change.ports:
        await _note_former_ports(settings)


async def close_ports(settings: Settings, name: str) -> None:
    """Close the manager's former ports. Raises FailedPrecondition while a node may know no others."""
    status = await _own_status(settings, name, "--close-former-ports")
    if not status.get("ports", {}).get("former_ports"):
        return
    async with connect(settings) as client:
        nodes = await client.nodes()
    absent = [
        node.description.hostname or node.id
        for node in nodes
        if not node.status.has_left and (node.status.state is not NodeState.READY or node.status.is_restarting)
    ]
    if absent:
        raise FailedPrecondition(
            f"these nodes are not connected, and may know only this manager's former ports: {', '.join(absent)}",
            remedy="Try again when `pyswarm node ls` shows them as Ready. The former ports can stay open until then.",
        )
    await _change(settings, close_former_ports=True)
    await _check_reachable(settings, status["advertise_addr"])


def _record_if_ports_change(settings: Settings, change: AddressChange) -> NodeRecord | None:
    """Return this node's record if the change gives it another port."""
    record = own_node_record(settings) if change.ports else None
    if record is not None and change.changes_ports_of(record):
        return record
    return None


def _manager_hints(managers: Sequence[str], status: Mapping[str, Any]) -> list[str]:
    """Return each as HOST:PORT, by default with the ports of the known managers. Raises InvalidArgument."""
    ports = sorted({int(manager["addr"].rpartition(":")[2]) for manager in status.get("managers", ())}) or [API_PORT]
    hints = list(dict.fromkeys(with_port(manager, port) for manager in managers for port in ports))
    for host in map(without_port, hints):
        if not is_dns_name(host):
            try:
                ip_address(host)
            except ValueError as error:
                raise InvalidArgument(
                    f'--manager-addr "{host}" is neither an IP address nor a DNS name',
                    remedy="Write HOST or HOST:PORT.",
                ) from error
    return hints


async def _refuse_placeholders(hints: Sequence[str]) -> None:
    """Other names may get their DNS records later, so they need not resolve yet. Raises InvalidArgument."""
    for host in sorted(_PLACEHOLDERS.intersection(map(without_port, hints))):
        try:
            await asyncio.to_thread(resolve, host)
        except OSError as error:
            raise InvalidArgument(
                f'--manager-addr "{host}" is a placeholder, and no machine has that name',
                remedy="Replace it with a manager's IP address or DNS name. Nothing was changed.",
            ) from error


async def _own_status(settings: Settings, name: str, flags: str) -> dict[str, Any]:
    """Return pyswarmd's status. Raises InvalidArgument if `name` is another machine's node."""
    await ensure_running(settings)
    status = await ask(settings, "status", timeout_seconds=10.0)
    if status.get("node_id") and name not in ("self", status["node_id"], socket.gethostname()):
        raise InvalidArgument(
            f"{name} is not this machine's node: its address and ports can only be changed on the node itself",
            remedy=f"Run `pyswarm node update {flags} self` on that machine.",
        )
    return status


async def _check_not_published(settings: Settings, ports: Collection[int]) -> None:
    """Raise FailedPrecondition if a service publishes one of the ports: nothing listens there, so binding succeeds."""
    try:
        async with connect(settings) as client:
            rows = await client.services()
    except Unavailable:
        return  # the manager may be unable to start until its ports have changed
    for service in (row.service for row in rows):
        for port in service.ports:
            if port.protocol == "tcp" and port.published_port in ports:
                raise FailedPrecondition(
                    f"service {service.spec.name} publishes tcp {port.published_port}, which this manager would need",
                    remedy="Choose another port, or publish another one for that service. Nothing was changed.",
                )


async def _change(settings: Settings, **fields: Any) -> dict[str, Any]:
    return await ask(settings, "readdress", timeout_seconds=TIMEOUT_SECONDS, say=notices.note, **fields)


async def _restore_ports(settings: Settings, record: NodeRecord, cause: Unavailable) -> Unavailable:
    """Return to the ports in `record`, so that the managers find each other again. Return the error to report."""
    message = f"this manager did not rejoin the cluster on its new ports: {cause.message}"
    advice = "Check that the managers have a quorum and that firewalls allow the new ports, then try again."
    try:
        await _change(settings, port=record.port, raft_port=record.raft_port)
    except SwarmError as error:
        return Unavailable(
            f"{message}\nreturning to the previous ports failed too: {error.message}",
            remedy=f"`pyswarm info` shows the ports in use. {advice}",
        )
    return Unavailable(message, remedy=f"It uses its previous ports again. {advice}")


async def _silent_manager_warnings(hints: Sequence[str], *, own_host: str) -> list[str]:
    """A node also rejoins through the addresses that it knew before, which would hide a mistyped one."""
    # Behind NAT, a manager may be unable to reach its own public address.
    addresses = [hint for hint in hints if without_port(hint) != own_host]
    manager_ids = await asyncio.gather(*map(manager_id_at, addresses))

    # A host without a port was given each known manager's port, and one answer is enough.
    hosts = [without_port(address) for address in addresses]
    answering = {host for host, manager_id in zip(hosts, manager_ids, strict=True) if manager_id}
    return [
        f"no manager answers at {host}, although this node is in its cluster.\n"
        "If the address is wrong, run the command again with the correct one."
        for host in dict.fromkeys(hosts)
        if host not in answering
    ]


async def _warnings_after_rejoining(settings: Settings, change: AddressChange) -> list[str]:
    moved = own_node_record(settings) if change.advertised else None
    if moved is not None:
        return await _check_paths(settings, moved)

    if change.managers:
        findings = path_findings(None, await probe_moved_managers(own_node_record(settings)))
        return [f"{finding.message}.\n{finding.remedy}" for finding in findings]
    return []


async def _note_former_ports(settings: Settings) -> None:
    status = await ask(settings, "status", timeout_seconds=10.0)
    if status.get("ports", {}).get("former_ports"):
        notices.note(
            "This manager still serves its former ports, for nodes and users' contexts that have not learned the new "
            "one. To close them, run `pyswarm node update --close-former-ports self`."
        )


async def _check_paths(settings: Settings, node: NodeRecord) -> list[str]:
    """Return warnings about the paths between this node and the others."""
    if others := [manager.addr for manager in node.managers if manager.node_id != node.node_id]:
        return await path_warnings(settings, others)
    # The only manager has just restarted, and the check covers only the nodes that have reconnected.
    async with connect(settings) as client:
        for _ in range(_RECONNECT_POLLS):
            nodes = await client.nodes()
            if all(peer.status.state is not NodeState.UNKNOWN for peer in nodes):
                break
            await asyncio.sleep(_POLL_SECONDS)
    return [*_absent_worker_warnings(node, nodes), *await path_warnings(settings, direct_manager_addresses(node))]


def _absent_worker_warnings(manager: NodeRecord, nodes: Sequence[Node]) -> list[str]:
    """The workers of a single manager have no other manager to tell them its new address."""
    absent = sorted(
        node_name(node)
        for node in nodes
        if node.id != manager.node_id and node.status.state is not NodeState.READY and not node.status.has_left
    )
    if not absent:
        return []

    address = with_port(manager.advertised_host, manager.port)
    return [
        f"these nodes have not reconnected: {', '.join(absent)}.\n"
        f"If they know only this manager's former address, run on each: `pyswarm node update --manager-addr {address} "
        "self`"
    ]


async def _check_reachable(settings: Settings, address: str) -> None:
    """Return once this manager is in contact with the leader. Raises Unavailable.

    The agent's session proves only outgoing connectivity. A manager must also accept connections, and one with a wrong
    address still counts toward the quorum size.
    """
    try:
        async with connect(settings) as client:
            await client.node("self")
    except Unavailable as error:
        raise Unavailable(
            f"the other managers cannot reach this manager at {address}: {error.message}",
            remedy="If the address is wrong, run the command again with the correct one. Until then, this manager "
            "counts as unreachable. If the manager has stopped, `pyswarm info` says why.",
        ) from error
