"""`node.json`: this machine's cluster membership. pyswarmd writes it, all daemons read it.

Standard library only, to keep pyswarmd small. docs/contributing/internal-interfaces.md describes the fields.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal, cast, get_args

from pyswarm.common.values.hosts import is_dns_name, without_port
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import API_PORT, RAFT_PORT

Role = Literal["manager", "worker"]
ROLES: Final[tuple[str, ...]] = get_args(Role)

_OPTIONAL_TEXTS: Final = ("advertise_name", "advertise_interface", "data_path_addr", "engine_address")


@dataclass(frozen=True)
class ManagerAddress:
    node_id: str
    addr: str


@dataclass(frozen=True)
class Bootstrap:
    """How a manager enters the Raft group: as its first member, or through the member at `remote`."""

    mode: Literal["init", "join"]
    remote: str = ""


@dataclass(frozen=True, kw_only=True)
class NodeRecord:
    """The content of `node.json`.

    `raft_id` is new each time the node becomes a manager: a previously used id must never vote again. `promotions`
    counts the promotions that the node knows of. `bootstrap` is set until the manager is a Raft member. Without a
    `data_path_addr`, container traffic uses the address that routes to the managers. `port` is the manager's API port;
    joining machines connect to `port` + 1. `former_ports` are earlier values of `port` that the manager still serves,
    for nodes and users that have not learned the new one. `labels` are the labels that the node reports for itself.
    `engine_address` is set, as in DOCKER_HOST, if Docker Engine runs the node's containers.

    `advertise_addr` is always an IP address. It follows the DNS name `advertise_name` or the `advertise_interface`, if
    one is set. `is_behind_nat` means that no interface had the address when it was chosen. `nat_observers` are the
    managers that have seen this node connect from it. `manager_hints` are addresses that the user gave for managers,
    which are tried besides `managers`. Both hold HOST:PORT.
    """

    node_id: str
    cluster_id: str
    role: Role
    advertise_addr: str = ""
    advertise_name: str = ""
    advertise_interface: str = ""
    is_behind_nat: bool = False
    nat_observers: tuple[str, ...] = ()
    listen_addr: str = "0.0.0.0"
    port: int = API_PORT
    raft_port: int = RAFT_PORT
    former_ports: tuple[int, ...] = ()
    data_path_addr: str = ""
    raft_id: str = ""
    promotions: int = 0
    managers: tuple[ManagerAddress, ...] = ()
    manager_hints: tuple[str, ...] = ()
    bootstrap: Bootstrap | None = None
    labels: tuple[tuple[str, str], ...] = ()
    engine_address: str = ""

    @property
    def is_manager(self) -> bool:
        return self.role == "manager"

    @property
    def advertised_host(self) -> str:
        """The name or address at which this node's manager is dialled."""
        return self.advertise_name or self.advertise_addr

    @property
    def manager_addresses(self) -> tuple[str, ...]:
        """Every address at which a manager may answer."""
        return (*(manager.addr for manager in self.managers), *self.manager_hints)


def needed_hints(hints: Iterable[str], managers: Iterable[ManagerAddress]) -> tuple[str, ...]:
    """Drop the hints that `managers` lists, except DNS names, which may lead to another manager one day."""
    listed = {manager.addr for manager in managers}
    return tuple(hint for hint in hints if hint not in listed or is_dns_name(without_port(hint)))


def to_json(record: NodeRecord) -> dict[str, Any]:
    document: dict[str, Any] = {**vars(record), "managers": [dict(vars(manager)) for manager in record.managers]}
    document["bootstrap"] = dict(vars(record.bootstrap)) if record.bootstrap is not None else None
    for name in (*_OPTIONAL_TEXTS, "is_behind_nat"):
        document[name] = document[name] or None
    document["nat_observers"] = list(record.nat_observers) or None
    document["manager_hints"] = list(record.manager_hints) or None
    document["labels"] = dict(record.labels) or None
    document["port"] = None if record.port == API_PORT else record.port
    document["raft_port"] = None if record.raft_port == RAFT_PORT else record.raft_port
    document["former_ports"] = list(record.former_ports) or None
    return {name: value for name, value in document.items() if value is not None}


def from_json(stored: object) -> NodeRecord:
    """Parse the record. Raises ValueError, which names the invalid field."""
    if not isinstance(stored, dict):
        raise ValueError("expected a JSON object")
    role = stored.get("role")
    if role not in ROLES:
        raise ValueError(f"invalid role {role!r}")
    texts = {
        name: _text(stored, name) for name in ("node_id", "cluster_id", "advertise_addr", "raft_id", *_OPTIONAL_TEXTS)
    }
    if not texts["node_id"]:
        raise ValueError("the node ID is missing")
    bootstrap, promotions = stored.get("bootstrap"), stored.get("promotions", 0)
    if not isinstance(promotions, int) or not isinstance(bootstrap, dict | None):
        raise ValueError("promotions or bootstrap has the wrong type")
    port, raft_port = stored.get("port", API_PORT), stored.get("raft_port", RAFT_PORT)
    if not isinstance(former_ports := stored.get("former_ports", []), list):
        raise ValueError("former_ports is not a list")
    if not all(isinstance(number, int) for number in (port, raft_port, *former_ports)):
        raise ValueError("port is not a number")
    return NodeRecord(
        port=port,
        raft_port=raft_port,
        former_ports=tuple(former_ports),
        role=cast(Role, role),
        listen_addr=_text(stored, "listen_addr") or "0.0.0.0",
        is_behind_nat=bool(stored.get("is_behind_nat")),
        nat_observers=address_list(stored, "nat_observers"),
        manager_hints=address_list(stored, "manager_hints"),
        promotions=promotions,
        labels=labels_from_json(stored.get("labels") or {}),
        managers=managers_from_json(stored.get("managers") or ()),
        bootstrap=Bootstrap(bootstrap.get("mode", "join"), bootstrap.get("remote") or "") if bootstrap else None,
        **texts,
    )


def managers_from_json(stored: Iterable[Any]) -> tuple[ManagerAddress, ...]:
    """Return the addresses in `[{"node_id": …, "addr": …}]`. Raises ValueError."""
    try:
        return tuple(ManagerAddress(_text(entry, "node_id"), _text(entry, "addr")) for entry in stored)
    except (TypeError, AttributeError) as error:
        raise ValueError("managers is not a list of node_id and addr") from error


def address_list(stored: Mapping[str, Any], name: str) -> tuple[str, ...]:
    """Return the addresses in the optional field `name`. Raises ValueError."""
    addresses = stored.get(name) or []
    if not isinstance(addresses, list) or not all(isinstance(address, str) and address for address in addresses):
        raise ValueError(f"{name} is not a list of addresses")
    return tuple(addresses)


def labels_from_json(stored: object) -> tuple[tuple[str, str], ...]:
    """Return the pairs in `{"zone": "a"}`. Raises ValueError."""
    if not isinstance(stored, dict) or not all(name and isinstance(value, str) for name, value in stored.items()):
        raise ValueError("labels is not a mapping of strings")
    return tuple(stored.items())


def _text(stored: Mapping[str, Any], name: str) -> str:
    value = stored.get(name) or ""
    if not isinstance(value, str):
        raise ValueError(f"{name} is not a string")
    return value


def read_node_record(path: Path, read: Callable[[Path], bytes] = Path.read_bytes) -> NodeRecord | None:
    """Return the record, None when this machine belongs to no cluster. Raises FailedPrecondition when it is damaged."""
    try:
        return from_json(json.loads(read(path)))
    except FileNotFoundError:
        return None
    except ValueError as error:
        raise FailedPrecondition(
            f"{path} is damaged: {error}",
            remedy="Restore it from a backup and restart pyswarmd, or run `pyswarm leave --force` and join the cluster "
            "again.",
        ) from error
