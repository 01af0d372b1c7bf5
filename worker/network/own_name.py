"""Let published ports reach a program that listens on its container's host name alone.

That name means the container's address on its first network, and published ports come in by the link to the gateway.
What comes that way and finds no socket is given the other address, and the answers get the link's own back. Nothing is
tracked, and packets that find a socket as they are stay as they are.
"""

from ipaddress import IPv4Address
from pathlib import Path

from pyswarm.proto.errors import Internal
from pyswarm.proto.log import get_logger
from pyswarm.worker.network import namespaces
from pyswarm.worker.network.nft import run_once

log = get_logger(__name__)

_TABLE = "ip pyswarm_own_name"


def lead_ports_to(named: str, *, namespace: Path, link: str, on_link: str) -> None:
    """Have the container's `link`, whose address is `on_link`, serve `named` too. Blocks; may be repeated."""
    try:
        namespaces.visit(namespace, lambda: run_once(_rules(IPv4Address(named), link, IPv4Address(on_link))))
    except Internal as error:
        # Few programs need it, and a kernel may lack nft_socket.
        log.warning("published ports do not reach programs that listen on their own name", reason=error.message)


def _rules(named: IPv4Address, link: str, on_link: IPv4Address) -> str:
    """Of all that `socket` can ask, only `transparent` also knows connections that are just being opened or closed."""
    return f"""\
add table {_TABLE}
flush table {_TABLE}
table {_TABLE} {{
  chain coming {{
    type filter hook prerouting priority raw;
    iifname != "{link}" accept
    socket transparent <= 1 accept
    ip daddr {on_link} meta l4proto {{ tcp, udp }} ip frag-off & 0x1fff == 0 ip daddr set {named}
  }}
  chain going {{
    type filter hook postrouting priority 300;
    oifname "{link}" ip saddr {named} ip saddr set {on_link}
  }}
}}
"""
