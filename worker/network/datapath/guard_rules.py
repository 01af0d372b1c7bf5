"""The nftables rules that admit only the node's peers to the data path port (pure).

VXLAN identifies a sender only by its source address, so containers must not be able to send from their host's address,
which masquerading gives them, or from a peer's, which they could forge. Docker in swarm mode shares the port, so
packets with foreign VNIs are not filtered. Packets between peers are not tracked, because each direction of each inner
connection would be a conntrack entry that is never answered.
"""

import re
from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from typing import NamedTuple

from msgspec import Struct

from pyswarm.worker.kernel import scripts
from pyswarm.worker.kernel.scripts import Table
from pyswarm.worker.network.host.plan import BRIDGE
from pyswarm.worker.network.model.tunnel_addressing import ENCRYPTED_VNI, MESH_VNI, OVERLAY_VNI

TABLE = Table("inet", "pyswarm_guard")

Address = IPv4Address | IPv6Address

_VNI = "@th,96,24"
"""The VNI follows 8 bytes of UDP header and 4 bytes of VXLAN flags (RFC 7348)."""

_OUR_VNIS = f"{OVERLAY_VNI}-{ENCRYPTED_VNI}"
"""A range costs two comparisons per packet, whereas a set costs a hash lookup."""

assert (OVERLAY_VNI + 1, OVERLAY_VNI + 2) == (MESH_VNI, ENCRYPTED_VNI), "the VNIs must be consecutive"

_LOCAL_LINKS = ("lo", BRIDGE, "docker0", "docker_gwbridge", "podman0")
_FAMILIES = (("ip", "peers4"), ("ip6", "peers6"))
_ENCRYPTED_FAMILIES = (("ip", "encrypted4"), ("ip6", "encrypted6"))
_BATCH_SIZE = 500
"""The number of elements per script, limited because libnftables needs 16 MiB to parse 10,000 at once."""


class Sender(NamedTuple):
    """A peer's address. Without `may_be_plain`, it is admitted only to WireGuard's port."""

    address: Address
    may_be_plain: bool = True

    @property
    def set_name(self) -> str:
        return (_FAMILIES if self.may_be_plain else _ENCRYPTED_FAMILIES)[self.address.version == 6][1]


class Ports(Struct, frozen=True):
    """With `is_encrypted`, `port + 1` is guarded too: WireGuard uses it, at the node's `address`.

    A rootless node does not have `sets_source`, since the kernel may not let it write to packet headers.
    """

    port: int
    is_encrypted: bool = False
    address: Address | None = None
    sets_source: bool = True


def address_of(text: str) -> Address | None:
    """Return a peer's validated address without a zone, or None. Only such addresses may enter a script."""
    try:
        return ip_address(ip_address(text).packed)
    except ValueError:
        return None


def table(ports: Ports) -> str:
    """Return a script that creates the table, or replaces its rules and keeps its elements."""
    lines = [f"add table {TABLE}"]
    for _, name in (*_FAMILIES, *_ENCRYPTED_FAMILIES):
        lines.append(f"add set {TABLE} {name} {{ type ipv{name[-1]}_addr; }}")
    for chain, (hook, rules) in _chains(ports).items():
        lines.append(f"add chain {TABLE} {chain}" + (f" {{ type filter hook {hook}; policy accept; }}" if hook else ""))
        lines.append(f"flush chain {TABLE} {chain}")
        lines += [f'add rule {TABLE} {chain} {rule} comment "{comment}"' for rule, comment in rules]
    return "\n".join(lines) + "\n"


def elements(verb: str, senders: Iterable[Sender]) -> Iterable[str]:
    """Yield the scripts that `add` or `delete` these peers' addresses."""
    remaining = iter(senders)
    while batch := list(islice(remaining, _BATCH_SIZE)):
        yield "".join(
            scripts.elements(verb, TABLE, name, (str(sender.address) for sender in batch if sender.set_name == name))
            for _, name in (*_FAMILIES, *_ENCRYPTED_FAMILIES)
        )


def has_rules(listing: str, ports: Ports) -> bool:
    """Whether nft's listing has these rules active. Compares comments, which all nft versions print alike."""
    expected = [comment for _, rules in _chains(ports).values() for _, comment in rules]
    return sorted(re.findall(r'comment "([^"]*)"', listing)) == sorted(expected) and "dormant" not in listing


def senders_in(listing: str) -> Collection[Sender]:
    """Return the peers' addresses in nft's listing of the table."""
    blocks = re.findall(r"set (\w+) \{[^{}]*elements = \{([^}]*)\}", listing)
    return {
        Sender(ip_address(address.strip()), may_be_plain=name.startswith("peers"))
        for name, block in blocks
        for address in block.split(",")
    }


def _chains(ports: Ports) -> dict[str, tuple[str, list[tuple[str, str]]]]:
    """Return each chain's hook and its (rule, comment) pairs."""
    port, to_port = ports.port, f"udp dport {ports.port}"
    our_vxlan = f"{to_port} {_VNI} {_OUR_VNIS}"
    links = ", ".join(f'"{name}"' for name in _LOCAL_LINKS)
    source_checks = [
        (f"iifname {{ {links} }} drop", "containers and this machine are no peers"),
        ("fib daddr type != local accept", "only passes through"),
        *((f"{family} saddr @{name} notrack accept", f"from {name}") for family, name in _FAMILIES),
        *(
            (f"udp dport {port + 1} {family} saddr @{name} notrack accept", f"from {name}")
            for family, name in _ENCRYPTED_FAMILIES
        ),
        ("drop", "from a stranger"),
    ]
    # A fragment too short to show its VNI does not match the first rule, and is checked.
    inbound = [
        (f"{to_port} {_VNI} != {_OUR_VNIS} accept", "of another program"),
        (f"{to_port} goto judge", f"for {port}"),
    ]
    if ports.address is not None:
        # Fast path for nearly all packets: one rule decides, without a route lookup.
        family, name = _FAMILIES[ports.address.version == 6]
        fast_path = (
            f"{our_vxlan} {family} daddr {ports.address} {family} saddr @{name} iifname != {{ {links} }} notrack accept"
        )
        inbound.insert(0, (fast_path, f"for {ports.address}"))
    outbound = [
        # This excludes the mesh: its packets carry the socket of the program whose connection they belong to.
        (f"{to_port} {_VNI} {OVERLAY_VNI} meta skuid != 0 drop", "forged by a user"),
        *((f"{our_vxlan} {family} daddr @{name} notrack accept", f"to {name}") for family, name in _FAMILIES),
    ]
    if ports.is_encrypted:
        # The datagrams of path_check.py come from nodes that are not peers yet. WireGuard has no such message type.
        inbound.append((f"udp dport {port + 1} @th,64,32 {int.from_bytes(b'pswp'):#x} accept", "a path test"))
        inbound.append((f"udp dport {port + 1} fib daddr type local goto judge", f"for {port + 1}"))
    if ports.is_encrypted and ports.sets_source and ports.address is not None:
        # WireGuard cannot be bound to an address, and the kernel may choose a source that the peers do not accept.
        for families in (_FAMILIES, _ENCRYPTED_FAMILIES):
            family, name = families[ports.address.version == 6]
            encrypted = f"udp sport {port + 1} udp dport {port + 1} {family} daddr @{name}"
            outbound.append((f"{encrypted} notrack {family} saddr set {ports.address}", f"{ports.address} to {name}"))
    return {
        "judge": ("", source_checks),
        "prerouting": ("prerouting priority raw", inbound),
        "output": ("output priority raw", outbound),
        "postrouting": ("postrouting priority srcnat + 10", [(f"ct status snat {our_vxlan} drop", "masqueraded")]),
    }
