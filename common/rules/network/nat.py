"""Which address and packet size a tunnel uses when one of its ends is behind 1:1 NAT (pure).

docs/contributing/decisions/nat.md has the reasons.
"""

from ipaddress import ip_address
from typing import Final

from pyswarm.common.values.network_address import is_public
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import DataPath

NAT_MTU: Final = 1400
"""An interface's MTU says nothing about the path beyond the router. Azure may fragment packets above this size."""


def tunnel_destination(*, sender: DataPath, receiver: DataPath | Peer) -> str:
    """Return the address to which `sender` sends tunnel packets for `receiver`, and from which it accepts them.

    That is the advertised address, unless the sender advertises a private address of its own: the receiver then
    reaches it without passing the router, and so from its local address.
    """
    if not receiver.local_address or sender.local_address or sender.address in ("", receiver.local_address):
        return receiver.address
    own, advertised, local = map(ip_address, (sender.address, receiver.address, receiver.local_address))
    if is_public(sender.address) or own.version != local.version:
        return receiver.address
    # With NAT between two private networks, the longer common prefix tells on which side the sender is.
    is_inside = is_public(receiver.address) or int(own) ^ int(local) < int(own) ^ int(advertised)
    return receiver.local_address if is_inside else receiver.address
