"""Delete the conntrack entries of flows forwarded to a node that no longer has a task for them, or is gone.

The client's next packet is then load-balanced again: a task answers it, or resets the connection. `MeshState` decides
what is stale; this module chooses which entries to query.
"""

from collections.abc import Callable, Collection, Iterable
from functools import cache, partial

from pyswarm.worker.kernel.conntrack_entry import ConntrackEntry
from pyswarm.worker.network.host import listeners
from pyswarm.worker.network.host.path_addresses import ends_of
from pyswarm.worker.network.host.plan import FAMILIES, Family
from pyswarm.worker.network.host.ports import PROTOCOLS, Port
from pyswarm.worker.network.host.stale_flows import ANY, TrackedFlows
from pyswarm.worker.network.mesh.state import MeshState


class ForwardedFlows:
    """Methods block briefly: call them from one thread."""

    def __init__(self, flows: TrackedFlows, mark: int) -> None:
        self._flows = flows
        self._mark = mark

    def flush_stale(self, state: MeshState, ports: Iterable[Port]) -> None:
        """Check the flows to ports that a node no longer serves, or that just entered or left the mesh."""
        self._flows.delete_flows(ports, self._stale_predicate(state), skip_established=True)

    def flush_all_stale(self, state: MeshState, families: Collection[Family]) -> None:
        """Check all flows: after a node was lost, and when the previous state is unknown."""
        self._flows.delete_flows(_all_ports(families), self._stale_predicate(state))

    def delete_all(self) -> None:
        """Delete all flows except established connections to nodes that use Docker Engine, which need no tunnel."""

        def is_forwarded(_: Port, entry: ConntrackEntry) -> bool:
            is_unanswered_by_engine = entry.is_dnat and bool(entry.mark & self._mark) and not entry.is_answered
            return is_unanswered_by_engine or _path_ends(entry) is not None

        self._flows.delete_flows(_all_ports(FAMILIES), is_forwarded)

    def are_open(self) -> bool:
        """Whether any connection goes through the mesh, from this node or to it."""
        entries = self._flows.with_ports(port for port in _all_ports(FAMILIES) if port.protocol != "udp")
        return any(
            flow.is_dnat and flow.is_answered and (ends_of(flow.address) or ends_of(flow.backend_address))
            for _, flow in entries
        )

    def _stale_predicate(self, state: MeshState) -> Callable[[Port, ConntrackEntry], bool]:
        return partial(_is_stale, state, cache(listeners.is_local_address), self._mark)


def _is_stale(state: MeshState, is_local: Callable[[str], bool], mark: int, port: Port, entry: ConntrackEntry) -> bool:
    is_udp = port.protocol == "udp"
    if state.slots.has_others(on_loopback := port._replace(protocol=f"{port.protocol}@{entry.address}")):
        port = on_loopback
    if not entry.is_dnat:
        # The flow began while no task served the port.
        return is_udp and state.slots.is_balanced(port) and is_local(entry.address)
    ends = _path_ends(entry)
    if ends is None and entry.mark & mark:
        return not entry.is_answered and state.is_stale_on_engine(port, entry.backend_address)
    if ends is None or ends[0] != state.place.number:
        return False
    return state.is_stale(port, ends[1], is_connected=entry.is_answered and not is_udp)


def _path_ends(entry: ConntrackEntry) -> tuple[int, int] | None:
    return ends_of(entry.backend_address) if entry.is_dnat else None


def _all_ports(families: Collection[Family]) -> list[Port]:
    return [Port(family, protocol, ANY) for family in families for protocol in PROTOCOLS]
