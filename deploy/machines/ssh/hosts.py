"""Parse the hosts listed in the options, and check whether each may become a node of the deployment. No I/O."""

import ipaddress
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from pyswarm.common.node.data_path_options import network_settings
from pyswarm.common.node.manager_ports import check_ports
from pyswarm.common.values.hosts import is_dns_name
from pyswarm.deploy.machines.interface import DeployError, Options, Role
from pyswarm.deploy.machines.steps.machine_info import MachineInfo
from pyswarm.proto.ports import API_PORT, RAFT_PORT

_DESTINATION = re.compile(r"(?:ssh://)?[A-Za-z0-9_\[][A-Za-z0-9_.@:\[\]-]{0,300}")


@dataclass(frozen=True)
class Host:
    destination: str
    role: Role
    address: str = ""


def hosts_of(options: Options) -> list[Host]:
    hosts = [_host(text, role) for role in Role for text in options.texts(role)]
    check_distinct(hosts)
    return hosts


def _host(text: str, role: Role) -> Host:
    destination, has_address, address = text.partition("=")
    if not _DESTINATION.fullmatch(destination):
        raise DeployError(
            f"invalid --{role} {text[:200]!r}",
            remedy="Use HOST, USER@HOST or ssh://USER@HOST:PORT, with one machine per flag.",
        )
    return Host(destination, role, node_address(destination, address) if has_address else "")


def check_network_options(options: Options) -> None:
    """Raise what `init` would raise for the ports and address pools, before anything is installed."""
    check_ports(manager_port(options), _port(options, "raft-port") or RAFT_PORT)
    network_settings(options.texts("default-addr-pool"), mask_length=None, port=_port(options, "data-path-port"))


def manager_port(options: Options) -> int:
    return _port(options, "manager-port") or API_PORT


def _port(options: Options, name: str) -> int | None:
    text = options.text(name)
    if text and not re.fullmatch(r"[1-9][0-9]{0,4}", text):
        raise DeployError(f"invalid --{name} {text[:80]!r}", remedy="Give a port number.")
    return int(text) if text else None


def node_address(destination: str, text: str) -> str:
    if not (is_node_address(text) or is_full_dns_name(text)):
        raise DeployError(
            f"{text[:80]!r} is not an IPv4 address or full DNS name at which other nodes could reach {destination}",
            remedy=f"Append the address to the machine: {destination}=10.0.0.5.",
        )
    return text


def is_node_address(text: str) -> bool:
    try:
        address = ipaddress.IPv4Address(text)
    except ValueError:
        return False
    return not (address.is_loopback or address.is_unspecified or address.is_multicast)


def is_full_dns_name(text: str) -> bool:
    return "." in text.removesuffix(".") and is_dns_name(text)


def with_known_address(host: Host, claimed: Host | None, info: MachineInfo) -> Host:
    """Return a listed host with the address that it keeps, if any. Raises if its role or address would change."""
    if claimed is None:
        return replace(host, address=host.address or info.advertised)
    changes_address = bool(info.cluster_id) and host.address not in ("", claimed.address, info.advertised)
    if host.role is not claimed.role or changes_address:
        raise DeployError(
            f"{host.destination} is already the deployment's {claimed.role} at {info.advertised or claimed.address}",
            remedy="To change its address, first run `pyswarm node update --advertise-addr ADDRESS self` there."
            if changes_address
            else "To change that, remove it with `pyswarm deploy scale --remove`, and add it again.",
        )
    return replace(host, address=host.address or info.advertised or claimed.address)


def check_distinct(hosts: Sequence[Host]) -> None:
    hosts_by_key: dict[tuple[str, str], Host] = {}
    for host in hosts:
        for key in (("destination", host.destination), ("address", host.address)):
            if key[1] and (first := hosts_by_key.setdefault(key, host)) is not host:
                raise DeployError(
                    f"{first.destination} and {host.destination} are the same machine, or have the same address",
                    remedy="List each machine once. Managers run tasks, too.",
                )


def check_unclaimed(destination: str, info: MachineInfo, *, owner: str, cluster_id: str) -> None:
    """Raise unless the machine is unclaimed or already belongs to this deployment."""
    if info.owner not in ("", owner):
        raise DeployError(
            f"{destination} belongs to another deployment, {info.owner.rpartition(' ')[0]}",
            remedy="Remove it from that deployment. If that is gone, delete /var/lib/pyswarm-deploy on the machine.",
        )
    if is_in_other_cluster(info, owner=owner, cluster_id=cluster_id):
        raise DeployError(
            f"{destination} is a node of another cluster, {info.cluster_id}",
            remedy="Use another machine, or run `pyswarm leave` there, which stops its tasks.",
        )


def is_in_other_cluster(info: MachineInfo, *, owner: str, cluster_id: str) -> bool:
    """Until our cluster id is recorded, a machine with our owner marker counts as part of our cluster."""
    if not info.cluster_id:
        return False
    return info.cluster_id != cluster_id if cluster_id else not owner or info.owner != owner
