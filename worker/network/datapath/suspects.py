"""Find a dead peer before a client repeats its SYN, which it does after one second (pure).

A peer is suspected while a connection to it is unanswered, and is then probed at short intervals. New connections avoid
it only if the probes are unanswered too. The peer's kernel answers the connection and its worker the probes, so neither
a stalled worker nor one task that accepts nothing is enough. reachability.py judges peers that get no connections, and
takes over when an outage lasts.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping

from pyswarm.common.values.network_address import underlying_ipv4
from pyswarm.worker.network.host.path_addresses import ends_of
from pyswarm.worker.network.model.peer_paths import PathStates, PeerPath, Tunnel, tunnel_of
from pyswarm.worker.network.model.views import Views

CHECK_SECONDS = 0.2
"""How often the handshakes are read while all are answered."""

PROBE_SECONDS = 0.1
"""How often they are read, and suspects are probed, while one is not."""

SUSPECT_SECONDS = 0.15
"""A peer is probed once a connection has been unanswered for this long."""

AVOID_SECONDS = 0.5
"""It is avoided after this long, so the round trip to a distant peer must be shorter."""

MISSES_TO_AVOID = 3
ANSWERS_TO_RECOVER = 5

_SUSPECTS_MAX = 32

_TICK_SECONDS = 0.02
"""The kernel counts ages in timer ticks, and the two sets are read one after the other."""


def unanswered_since(
    previous: Mapping[str, float], *, asked_at: Mapping[str, float], answered_at: Mapping[str, float]
) -> dict[str, float]:
    """Return since when each address has left its connections unanswered. `previous` is the last call's result."""
    waits = {}
    for address, last_asked in asked_at.items():
        last_answered = answered_at.get(address, float("-inf")) + _TICK_SECONDS
        since = previous.get(address, last_asked)
        if since > last_answered:
            waits[address] = since
        elif last_asked > last_answered:
            waits[address] = last_asked
    return waits


def overlay_paths_to(address: str, views: Views, states: PathStates) -> Iterator[PeerPath]:
    """Yield the path to a container's address, if that is on another node."""
    for view in views.networks.values():
        network = view.settings
        ipv4 = underlying_ipv4(address, subnet=network.subnet, subnet6=network.subnet6)
        endpoint = view.endpoints.get(ipv4)
        if endpoint is not None and (peer := views.peers.get(endpoint.node_number)) is not None:
            yield PeerPath(Tunnel.ENCRYPTED if states.of(peer).sends_encrypted else tunnel_of(view), peer.number)


def mesh_paths_to(address: str) -> Iterator[PeerPath]:
    """Yield the path that a path address stands for."""
    if (ends := ends_of(address)) is not None:
        yield PeerPath(Tunnel.MESH, ends[1])


class Suspects:
    def __init__(self) -> None:
        self.avoided: set[PeerPath] = set()
        self._misses: Counter[PeerPath] = Counter()
        """The probes to each suspect since its last answer."""
        self._answers: Counter[PeerPath] = Counter()
        """The answers of each avoided peer."""

    def examine(self, waited_seconds: Mapping[PeerPath, float], *, among: Collection[PeerPath]) -> list[PeerPath]:
        """Return the paths to probe now, given each one's longest unanswered connection. Forget those not `among`."""
        overdue = {path for path, seconds in waited_seconds.items() if seconds >= SUSPECT_SECONDS}
        suspects = sorted(path for path in overdue | self.avoided if path in among)[:_SUSPECTS_MAX]

        self.avoided.intersection_update(suspects)
        for path in suspects:
            if self._misses[path] >= MISSES_TO_AVOID and waited_seconds.get(path, 0.0) >= AVOID_SECONDS:
                self.avoided.add(path)

        self._misses = Counter({path: self._misses[path] + 1 for path in suspects})
        self._answers = Counter({path: self._answers[path] for path in self.avoided})
        return suspects

    def record_answer(self, path: PeerPath) -> None:
        self._misses.pop(path, None)
        if path in self.avoided:
            self._answers[path] += 1
            if self._answers[path] >= ANSWERS_TO_RECOVER:
                self.avoided.remove(path)
