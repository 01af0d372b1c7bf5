"""Choose the addresses that new machines advertise when some are behind 1:1 NAT. No I/O; survey.py gathers the facts.

All machines use private addresses or all use public ones, because a node accepts tunnel packets only from the
addresses that its peers advertise.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pyswarm.deploy.machines.interface import DeployError
from pyswarm.proto.paths import LAYERS_PORT

Pair = frozenset[str]
"""The ssh destinations of two machines."""


@dataclass(frozen=True)
class HostAddresses:
    destination: str
    local: str
    """The machine's end of the ssh connection."""
    public: str = ""
    """The address that ssh connects to, if NAT translates it."""
    name: str = ""
    """The DNS name by which ssh found `public`."""
    advertised: str = ""
    """What the machine already advertises, or the user has chosen."""


@dataclass(frozen=True)
class Survey:
    """Of the `tested` pairs, those in which one machine reached the other without NAT, and at its outside address."""

    tested: frozenset[Pair]
    private: frozenset[Pair]
    public: frozenset[Pair]
    names: frozenset[str] = frozenset()
    """The names that all machines resolve to the public address. Inside a VPC, AWS's resolve to the private one."""


class AddressChoice(NamedTuple):
    addresses: Mapping[str, str]
    """By destination, for the machines that had none."""
    warnings: tuple[str, ...] = ()


def needs_survey(hosts: Sequence[HostAddresses]) -> bool:
    return len(hosts) > 1 and any(host.public for host in hosts)


def local_addresses(hosts: Sequence[HostAddresses]) -> dict[str, str]:
    return {host.destination: host.local for host in hosts if not host.advertised}


def choose_addresses(hosts: Sequence[HostAddresses], survey: Survey, *, manager_port: int) -> AddressChoice:
    """The first host is a manager. Raises DeployError if neither kind of address can work."""
    if _any_advertises_public(hosts):
        return AddressChoice(_public_addresses(hosts, survey.names))
    if survey.tested <= survey.private:
        return AddressChoice(local_addresses(hosts))
    if survey.tested <= survey.public:
        _check_none_is_private(hosts)
        return AddressChoice(_public_addresses(hosts, survey.names))
    unlinked = survey.tested - survey.private
    first, second = min(map(sorted, unlinked - survey.public or unlinked))
    message = (
        f"neither private nor public addresses connect all machines: check TCP ports {manager_port} and "
        f"{LAYERS_PORT} between {first} and {second}"
    )
    # Joining needs only the way to a manager, which was not tested if the manager already has its address.
    if hosts[0].advertised or not any(hosts[0].destination in pair for pair in unlinked):
        return AddressChoice(local_addresses(hosts), (f"{message}. The new machines use their private addresses.",))
    raise DeployError(
        message,
        remedy="Open the ports in docs/reference/ports.md between the machines, or give each address yourself: "
        "HOST=ADDRESS. Machines that have no public address of their own need a VPN: docs/guides/several-sites.md.",
    )


def choose_untested_addresses(hosts: Sequence[HostAddresses], *, without_python: Sequence[str]) -> AddressChoice:
    """Choose without a survey, which needs Python on every machine."""
    if _any_advertises_public(hosts):
        return AddressChoice(_public_addresses(hosts, frozenset()))
    warning = (
        f"some machines are behind NAT, and testing their connections needs python3 on {', '.join(without_python)}. "
        "The new machines use their private addresses. If they share no network, list them as HOST=PUBLIC."
    )
    return AddressChoice(local_addresses(hosts), (warning,))


def _any_advertises_public(hosts: Sequence[HostAddresses]) -> bool:
    return any(host.advertised and host.advertised in (host.public, host.name) for host in hosts)


def _public_addresses(hosts: Sequence[HostAddresses], usable_names: frozenset[str]) -> dict[str, str]:
    return {
        host.destination: host.name if host.name in usable_names else host.public or host.local
        for host in hosts
        if not host.advertised
    }


def _check_none_is_private(hosts: Sequence[HostAddresses]) -> None:
    if private := [host for host in hosts if host.public and host.advertised == host.local]:
        listed = ", ".join(f"{host.destination} (public: {host.public})" for host in private)
        raise DeployError(
            f"the machines reach each other only at public addresses, but these advertise private ones: {listed}",
            remedy="Open the cluster's ports between the public addresses. Run `pyswarm node update --advertise-addr "
            "PUBLIC self` on each that is a node, and list the others as HOST=PUBLIC. Then run this command again.",
        )
