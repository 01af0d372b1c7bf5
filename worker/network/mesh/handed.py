"""Delete the conntrack entries of flows forwarded to a node that no longer has a task for them, or is gone.

The client's next packet is then load-balanced again: a task answers it, or resets the connection. `MeshState` decides
what is stale; this module chooses which entries to query.
"""

from collections.abc import Callable, Collection, Iterable
from functools import cache, partial

from pyswarm.worker.network.conversation import Conversation
from pyswarm.worker.network.machine import listeners
from pyswarm.worker.network.machine.plan import FAMILIES, Family
from pyswarm.worker.network.machine.ports import PROTOCOLS, Port
from pyswarm.worker.network.machine.tracked import ANY, Tracked
from pyswarm.worker.network.mesh.picture import Picture
from pyswarm.worker.network.mesh.ways import ends_of


class Handed:
    """Methods block briefly: call them from one thread."""

    def __init__(self, tracked: Tracked) -> None:
        self._tracked = tracked

    def mend(self, picture: Picture, ports: Iterable[Port]) -> None:
        """Check the flows to ports that a node no longer serves, or that just entered or left the mesh."""
        self._tracked.forget(ports, partial(_is_to_go, picture, cache(listeners.is_own)), but_connected=True)

    def mend_all(self, picture: Picture, families: Collection[Family]) -> None:
        """Check all flows: after a node was lost, and when the previous state is unknown."""
        self._tracked.forget(_all_of(families), partial(_is_to_go, picture, cache(listeners.is_own)))

    def forget_all(self) -> None:
        self._tracked.forget(_all_of(FAMILIES), lambda _, each: _way_from_here(each) is not None)

    def are_open(self) -> bool:
        """Whether any connection goes through the mesh, from this node or to it."""
        found = self._tracked.with_ports(port for port in _all_of(FAMILIES) if port.protocol != "udp")
        return any(
            each.was_dealt and each.is_answered and (ends_of(each.address) or ends_of(each.partner_address))
            for _, each in found
        )


def _is_to_go(picture: Picture, is_own: Callable[[str], bool], port: Port, conversation: Conversation) -> bool:
    is_udp = port.protocol == "udp"
    if not conversation.was_dealt:
        # It began while no task had the port.
        return is_udp and picture.slots.is_dealt(port) and is_own(conversation.address)
    ends = _way_from_here(conversation)
    if ends is None or ends[0] != picture.place.number:
        return False
    return picture.is_astray(port, ends[1], is_connected=conversation.is_answered and not is_udp)


def _way_from_here(conversation: Conversation) -> tuple[int, int] | None:
    return ends_of(conversation.partner_address) if conversation.was_dealt else None


def _all_of(families: Collection[Family]) -> list[Port]:
    return [Port(family, protocol, ANY) for family in families for protocol in PROTOCOLS]
