"""Map the ports of a task on one of its networks (`NetworkReference.port_map`), by NAT in the task's own namespace.

Packets arrive there addressed to the task, even if they were sent to a virtual IP. Load balancing can therefore ignore
ports, and during a rolling update each task uses the port map from its own spec. Published ports arrive on another link
and are not mapped. The rules last as long as the namespace, even while no worker is running.
"""

import socket
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from pyswarm.proto.errors import FailedPrecondition, Internal
from pyswarm.proto.model.networks import PortMapping
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.nft import run_once
from pyswarm.worker.kernel.sysctls import CONNTRACK_SYSCTLS, set_sysctls

_UNMAPPED_MARK: Final = 0x7073_0000
"""The packet mark of the node's health probes, which connect directly to the port that the program listens on."""


def map_ports(port_map: Sequence[PortMapping], *, namespace: Path, link: str, addresses: Sequence[str]) -> None:
    """Map the ports of the `addresses` on `link`, which need not exist yet. Blocks; raises FailedPrecondition.

    Repeating it interrupts no connection.
    """

    def install() -> None:
        run_once("".join(_table(port_map, link, address) for address in addresses))
        set_sysctls(CONNTRACK_SYSCTLS)

    try:
        namespaces.visit(namespace, install)
    except Internal as error:
        raise FailedPrecondition(
            f"failed to set up the port map of {link} in the container: {error.message}",
            remedy="The node's kernel needs NAT in nftables: run `modprobe nft_nat nft_chain_nat` there.",
        ) from error


def exempt_from_port_maps(sock: socket.socket) -> None:
    """Let a socket in a task's namespace reach the task's own ports without the port map."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, _UNMAPPED_MARK)


def _table(port_map: Sequence[PortMapping], link: str, address: str) -> str:
    """Uses `dnat`: `redirect` would send the task's own connections to loopback, where the program may not listen."""
    family, host = ("ip", address) if ip_address(address).version == 4 else ("ip6", f"[{address}]")
    table = f"{family} pyswarm_port_map_{link}"
    rules = [
        f"{family} daddr {address} meta l4proto {protocol} dnat to {host} : th dport map {{ {elements} }}"
        for protocol in ("tcp", "udp")
        if (elements := _elements(port_map, protocol))
    ]
    return f"""\
add table {table}
flush table {table}
table {table} {{
  chain mapping {{
    {"; ".join(rules)}
  }}
  chain incoming {{
    type nat hook prerouting priority -100;
    iifname "{link}" goto mapping
  }}
  chain outgoing {{
    type nat hook output priority -100;
    meta mark != {_UNMAPPED_MARK} goto mapping
  }}
}}
"""


def _elements(port_map: Sequence[PortMapping], protocol: str) -> str:
    """An entry for one protocol overrides an entry for both."""
    targets = {item.port: item.target_port for name in ("", protocol) for item in port_map if item.protocol == name}
    return ", ".join(f"{port} : {target}" for port, target in sorted(targets.items()))
