"""Compute the node record that results from each membership operation (no I/O)."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from pyswarm.common.node.manager_ports import check_ports, listening_ports
from pyswarm.common.node.node_record import Bootstrap, ManagerAddress, NodeRecord, Role, needed_hints
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.paths import API_PORT


@dataclass(frozen=True)
class NewNodeIdentity:
    """The result of the one-shot command that creates a node: its ids, and its manager's unlock key."""

    node_id: str
    cluster_id: str
    unlock_key: str = ""

    @classmethod
    def of(cls, result: Mapping[str, Any]) -> "NewNodeIdentity":
        return cls(result["node_id"], result["cluster_id"], result.get("unlock_key") or "")


def first_manager(
    identity: NewNodeIdentity, *, advertise_addr: str, listen_addr: str, raft_id: str, is_new: bool
) -> NodeRecord:
    """Return the record of a cluster's first manager. It bootstraps a new cluster, but not a restored one."""
    return NodeRecord(
        node_id=identity.node_id,
        cluster_id=identity.cluster_id,
        role="manager",
        advertise_addr=advertise_addr,
        listen_addr=listen_addr,
        raft_id=raft_id,
        managers=(_local_manager(identity.node_id, advertise_addr, API_PORT),),
        bootstrap=Bootstrap("init") if is_new else None,
    )


def joined(
    identity: NewNodeIdentity,
    role: Role,
    managers: tuple[ManagerAddress, ...],
    *,
    advertise_addr: str,
    listen_addr: str,
    remote: str,
    raft_id: str,
    engine_address: str = "",
) -> NodeRecord:
    """Return the record of a node that has joined the cluster at `remote`."""
    return NodeRecord(
        node_id=identity.node_id,
        cluster_id=identity.cluster_id,
        role=role,
        advertise_addr=advertise_addr,
        listen_addr=listen_addr,
        raft_id=raft_id,
        managers=managers,
        manager_hints=needed_hints([remote], managers),
        bootstrap=Bootstrap("join", remote) if role == "manager" else None,
        engine_address=engine_address,
    )


def sole_manager(record: NodeRecord, *, advertise_addr: str, raft_id: str) -> NodeRecord:
    """Return the record after this node's manager has become the only one in its cluster."""
    managers = (_local_manager(record.node_id, record.advertise_name or advertise_addr, record.port),)
    return replace(
        record, advertise_addr=advertise_addr, raft_id=raft_id, managers=managers, manager_hints=(), bootstrap=None
    )


def readdressed(record: NodeRecord, address: str, *, is_behind_nat: bool = False) -> NodeRecord:
    """Return the record with a new advertise address.

    A listen or data path address that equalled the old one follows it, unless only the new one is a NAT router's.
    """
    if record.advertise_addr and (record.is_behind_nat or not is_behind_nat):
        if record.listen_addr == record.advertise_addr:
            record = replace(record, listen_addr=address)
        if record.data_path_addr == record.advertise_addr:
            record = replace(record, data_path_addr=address)
    observers = record.nat_observers if is_behind_nat else ()
    return _with_own_manager(
        replace(record, advertise_addr=address, is_behind_nat=is_behind_nat, nat_observers=observers)
    )


def with_data_path(record: NodeRecord, address: str) -> NodeRecord:
    """Set the data path address. An empty one leaves it unchanged."""
    return replace(record, data_path_addr=address or record.data_path_addr)


def with_ports(record: NodeRecord, *, port: int, raft_port: int) -> NodeRecord:
    """Return the record with the ports on which the node listens whenever it is a manager."""
    return _with_own_manager(replace(record, port=port, raft_port=raft_port))


def moved_to_ports(record: NodeRecord, *, port: int, raft_port: int) -> NodeRecord:
    """Change the ports of a node. A Raft member keeps serving its former API port. Raises InvalidArgument."""
    check_ports(port, raft_port)
    is_member = record.is_manager and record.bootstrap is None
    former_ports = tuple(number for number in (*record.former_ports, record.port) if is_member and number != port)
    for former in former_ports:
        if shared := {former, former + 1} & set(listening_ports(port, raft_port)):
            raise InvalidArgument(
                f"this manager still needs port {min(shared)}, for nodes that know it at port {former}",
                remedy="Choose another port.",
            )
    return replace(with_ports(record, port=port, raft_port=raft_port), former_ports=former_ports)


def demoted(record: NodeRecord, promotions: int) -> NodeRecord:
    """Return the record of a worker. A promotion applies this first, to discard any earlier manager's state."""
    return replace(record, role="worker", promotions=promotions, bootstrap=None, former_ports=())


def promoted(record: NodeRecord, *, raft_id: str) -> NodeRecord:
    """Return the record of a promoted node, whose manager will join the other managers."""
    others = [manager.addr for manager in record.managers if manager.node_id != record.node_id]
    return replace(record, role="manager", raft_id=raft_id, bootstrap=Bootstrap("join", others[0] if others else ""))


def became_member(record: NodeRecord) -> NodeRecord:
    """Return the record after the node's manager has become a Raft member."""
    return replace(record, bootstrap=None)


def with_managers(record: NodeRecord, managers: tuple[ManagerAddress, ...]) -> NodeRecord:
    """Set the cluster's managers. An empty list leaves them unchanged."""
    hints = needed_hints(record.manager_hints, managers)
    return replace(record, managers=managers or record.managers, manager_hints=hints)


def with_nat_observer(record: NodeRecord, manager: str) -> NodeRecord:
    """Add a manager that sees the advertised address, and forget those that the node no longer dials."""
    observers = {*record.nat_observers, manager} & set(record.manager_addresses)
    return replace(record, nat_observers=tuple(sorted(observers)))


def _with_own_manager(record: NodeRecord) -> NodeRecord:
    own = _local_manager(record.node_id, record.advertised_host, record.port)
    return replace(record, managers=tuple(own if entry.node_id == own.node_id else entry for entry in record.managers))


def _local_manager(node_id: str, address: str, port: int) -> ManagerAddress:
    return ManagerAddress(node_id, f"[{address}]:{port}" if ":" in address else f"{address}:{port}")
