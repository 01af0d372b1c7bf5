"""Requests on pyswarmd's socket: one class per operation (docs/contributing/internal-interfaces.md).

Unknown fields are ignored, because a newer CLI may send more than this pyswarmd understands.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Any, cast

from pyswarm.common.node.manager_ports import DEFAULT_PORTS, check_ports
from pyswarm.common.node.node_record import (
    ROLES,
    ManagerAddress,
    Role,
    address_list,
    labels_from_json,
    managers_from_json,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.paths import API_PORT, RAFT_PORT

RawRequest = Mapping[str, Any]

LABEL_BYTES_MAX = 8 * 1024
"""Kept well below the managers' limit for a node, so that a node cannot join and then be refused a session."""


@dataclass(frozen=True)
class Status:
    """Report this node's identity and the state of its daemons."""


@dataclass(frozen=True)
class ReadFile:
    """Read a state file for a CLI that does not run as root. `path` is relative to the node's root directory."""

    path: str


@dataclass(frozen=True, kw_only=True)
class AddressSource:
    """Base of the operations that set the advertise address: the DNS name or interface that it follows, if any."""

    advertise_name: str = ""
    advertise_interface: str = ""


@dataclass(frozen=True)
class NewNodeRequest(AddressSource):
    """Base of the operations that make this machine a node. `options` is the raw request, for the one-shot helper."""

    advertise_addr: str
    listen_addr: str
    options: RawRequest
    data_path_addr: str = field(default="", kw_only=True)
    port: int = field(default=API_PORT, kw_only=True)
    raft_port: int = field(default=RAFT_PORT, kw_only=True)
    labels: tuple[tuple[str, str], ...] = field(default=(), kw_only=True)


class Init(NewNodeRequest):
    """Create a new cluster."""


class Restore(NewNodeRequest):
    """Make this machine the first manager of the cluster in a backup."""


@dataclass(frozen=True)
class Join(NewNodeRequest):
    """Become a node of the cluster that `remote` belongs to; with an `engine_address`, one that uses Docker Engine."""

    remote: str
    engine_address: str = ""


@dataclass(frozen=True)
class ForceNewCluster(AddressSource):
    """Make this manager the only one of its cluster. An empty `data_path_addr` keeps the current one."""

    options: RawRequest
    data_path_addr: str = ""


@dataclass(frozen=True)
class Readdress(AddressSource):
    """Change the advertise address, the ports, or where to look for managers. What is empty or None stays."""

    address: str
    port: int | None = None
    raft_port: int | None = None
    closes_former_ports: bool = False
    manager_hints: tuple[str, ...] = ()
    data_path_addr: str = ""


@dataclass(frozen=True)
class Moved:
    """The worker has found that the node's DNS name, interface or NAT router has a new address."""

    address: str


@dataclass(frozen=True)
class NatConfirmed:
    """The manager at `manager` sees this node connect from the address that it advertises."""

    address: str
    manager: str


@dataclass(frozen=True)
class Leave:
    force: bool = False


@dataclass(frozen=True)
class Unlock:
    """Unlock the manager's state with this key."""

    key: str


@dataclass(frozen=True)
class EndTasks:
    """The machine is shutting down: stop the tasks within `seconds`, then stop the daemons."""

    seconds: float


@dataclass(frozen=True)
class Joined:
    """The manager has joined the Raft group and serves requests."""


@dataclass(frozen=True)
class Session:
    """The worker has a session with the managers."""


@dataclass(frozen=True)
class Left:
    """The worker has left the cluster as requested, and has removed all of the cluster's resources."""


@dataclass(frozen=True)
class Names:
    """The worker has started or stopped needing the DNS server."""


@dataclass(frozen=True)
class Floating:
    """The node has become, or is no longer, a peer of the floating address."""


@dataclass(frozen=True)
class Problem:
    """Why the worker cannot reach the managers. An empty message clears the problem."""

    message: str
    remedy: str


@dataclass(frozen=True)
class UnlockKeys:
    """The manager's unlock keys have changed."""

    keys: tuple[str, ...]


@dataclass(frozen=True)
class Managers:
    """The current list of the cluster's managers."""

    managers: tuple[ManagerAddress, ...]


@dataclass(frozen=True)
class SetRole:
    """The role that the managers have assigned to this node, and its promotion count."""

    role: Role
    promotions: int = 0


Request = (
    Status | Init | Restore | Join | ForceNewCluster | Readdress | Leave | Unlock | EndTasks | Joined | Session
    | Left | Names | Floating | Problem | UnlockKeys | Managers | SetRole | ReadFile | Moved | NatConfirmed
)  # fmt: skip


def read(raw: RawRequest) -> Request:
    """Return the request in a line from the socket. Raises InvalidArgument naming what is missing or wrong."""
    match raw.get("op"):
        case "status":
            return Status()
        case "read-file":
            return ReadFile(_required_text(raw, "path"))
        case "init":
            return Init(*_addresses(raw), raw, **_new_node_fields(raw))
        case "restore":
            return Restore(*_addresses(raw), raw, **_new_node_fields(raw))
        case "join":
            return Join(*_addresses(raw), raw, _text(raw, "remote"), **_new_node_fields(raw))
        case "join-with-engine":  # not an option of `join`, which an older pyswarmd would ignore
            engine_address = _required_text(raw, "engine_address")
            return Join(*_addresses(raw), raw, _text(raw, "remote"), engine_address, **_new_node_fields(raw))
        case "force-new-cluster":
            return ForceNewCluster(raw, _data_path(raw), **_address_source(raw))
        case "readdress":
            return _readdress(raw)
        case "moved":
            return Moved(_required_text(raw, "advertise_addr"))
        case "nat-confirmed":
            return NatConfirmed(_required_text(raw, "advertise_addr"), _required_text(raw, "manager"))
        case "leave":
            return Leave(bool(raw.get("force")))
        case "unlock":
            return Unlock(_required_text(raw, "key"))
        case "end-tasks":
            return EndTasks(float(_number(raw, "seconds")))
        case "joined":
            return Joined()
        case "session":
            return Session()
        case "left":
            return Left()
        case "names":
            return Names()
        case "floating":
            return Floating()
        case "trouble":
            return Problem(str(raw.get("message") or ""), str(raw.get("remedy") or ""))
        case "unlock-keys":
            return UnlockKeys(tuple(str(key) for key in raw.get("keys") or ()))
        case "managers":
            return Managers(_managers(raw))
        case "role":
            return SetRole(_role(raw), int(_number(raw, "promotions", 0)))
        case other:
            raise InvalidArgument(
                f"unknown pyswarmd operation {other!r}", remedy="Check that pyswarm and pyswarmd are the same version."
            )


def _addresses(raw: RawRequest) -> tuple[str, str]:
    """Return this node's advertise address and its listen address."""
    return _text(raw, "advertise_addr"), _text(raw, "listen_addr") or "0.0.0.0"


def _new_node_fields(raw: RawRequest) -> dict[str, Any]:
    ports = {**DEFAULT_PORTS, **_ports(raw)}
    check_ports(**ports)
    return {"data_path_addr": _data_path(raw), **ports, "labels": _labels(raw), **_address_source(raw)}


def _address_source(raw: RawRequest) -> dict[str, str]:
    return {name: _text(raw, name) for name in ("advertise_name", "advertise_interface")}


def _readdress(raw: RawRequest) -> Readdress:
    ports, closes_former_ports = _ports(raw), bool(raw.get("close_former_ports"))
    try:
        hints = address_list(raw, "manager_hints")
    except ValueError as error:
        raise InvalidArgument(str(error)) from error
    address = (_text if ports or closes_former_ports or hints or _data_path(raw) else _required_text)(
        raw, "advertise_addr"
    )
    return Readdress(
        address,
        ports.get("port"),
        ports.get("raft_port"),
        closes_former_ports,
        hints,
        _data_path(raw),
        **_address_source(raw),
    )


def _labels(raw: RawRequest) -> tuple[tuple[str, str], ...]:
    try:
        labels = labels_from_json(raw.get("node_labels") or {})
    except ValueError as error:
        raise InvalidArgument(str(error)) from error
    if sum(len(f"{name}={value}".encode()) for name, value in labels) > LABEL_BYTES_MAX:
        raise InvalidArgument(
            f"the node labels exceed {LABEL_BYTES_MAX:,} bytes", remedy="Use fewer or shorter labels."
        )
    return labels


def _ports(raw: RawRequest) -> dict[str, int]:
    return {name: int(_number(raw, name)) for name in DEFAULT_PORTS if name in raw}


def _data_path(raw: RawRequest) -> str:
    address = _text(raw, "data_path_addr")
    try:
        return address and str(ip_address(address))
    except ValueError as error:
        raise InvalidArgument(f"invalid data_path_addr {address!r}: expected an IP address") from error


def _text(raw: RawRequest, name: str) -> str:
    value = raw.get(name) or ""
    if not isinstance(value, str):
        raise InvalidArgument(f"invalid {name}: expected a string")
    return value


def _required_text(raw: RawRequest, name: str) -> str:
    if not (value := _text(raw, name)):
        raise InvalidArgument(f"{name} is required")
    return value


def _number(raw: RawRequest, name: str, default: float | None = None) -> float:
    value = raw.get(name, default)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise InvalidArgument(f"invalid {name}: expected a number")
    return value


def _managers(raw: RawRequest) -> tuple[ManagerAddress, ...]:
    try:
        return managers_from_json(raw.get("managers") or ())
    except ValueError as error:
        raise InvalidArgument(str(error)) from error


def _role(raw: RawRequest) -> Role:
    if (role := raw.get("role")) not in ROLES:
        raise InvalidArgument(f"invalid role: {role}")
    return cast(Role, role)
