"""Schedule probe rounds for each peer, and evaluate missing answers (pure).

A round consists of a few attempts on one path, and ends as soon as each kind of probe has been answered. The timeout is
counted in attempts rather than seconds, so that a node that was frozen or fell behind does not report its peers as
faulty. It is longer than the managers' heartbeat timeout (which removes a dead node from the views) plus the time that
a peer needs to learn about this node.
"""

import heapq
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import count
from typing import NamedTuple

from pyswarm.common.heartbeat_timing import grace_seconds, period_seconds
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.datapath.probes import Kind
from pyswarm.worker.network.model.peer_paths import PathState, PathStates, PeerPath, Tunnel, tunnel_of
from pyswarm.worker.network.model.tunnel_addressing import tunnel_overhead_bytes
from pyswarm.worker.network.model.views import Changes, Views

ROUND_SECONDS = 5.0
"""The pause after a round that was answered. It bounds how long a loss goes unnoticed."""

ATTEMPT_SECONDS = 2.0
ATTEMPTS_PER_SECOND_MAX = 64
"""Half are reserved for retries. If there are more paths than that allows, rounds are less frequent."""

_PROPAGATION_SECONDS = 10.0
_SMALL_ANSWERS_MAX = 8
"""A probe kind counts as blocked once this many small probes were answered while it was not."""

_DEFAULT_MTU = 1500


class Target(NamedTuple):
    """The peer at the end of a path, and the longest packet that containers may send there."""

    peer: Peer
    full_bytes: int
    state: PathState = PathState.PLAIN


class Verdict(Enum):
    OPEN = auto()
    PEER_SILENT = auto()
    """No probes or answers arrive from the peer."""
    NO_ANSWERS = auto()
    """The peer's probes arrive, but no answers."""
    CHECKSUMS = auto()
    ONLY_SMALL = auto()


def paths_of(views: Views, local: DataPath) -> dict[PeerPath, Target]:
    """Return the paths that this node must probe."""
    states = PathStates(views, local)
    paths: dict[PeerPath, Target] = {}
    for tunnel, peer, mtu in _uses(views, states):
        state = states.of(peer)
        is_encrypted = tunnel is Tunnel.ENCRYPTED or state.sends_encrypted
        uplink_mtu = min(local.mtu or _DEFAULT_MTU, peer.mtu or _DEFAULT_MTU)
        path_mtu = uplink_mtu - tunnel_overhead_bytes(local.address, is_encrypted=is_encrypted)
        path, full_bytes = PeerPath(tunnel, peer.number), min(path_mtu, mtu or path_mtu)
        if path not in paths or paths[path].full_bytes < full_bytes:
            paths[path] = Target(peer, full_bytes, state)
    return paths


def _uses(views: Views, states: PathStates) -> Iterator[tuple[Tunnel, Peer, int]]:
    """Yield the tunnel, the peer and the MTU option of all traffic that may flow, or is about to change over."""
    groups: list[tuple[Tunnel, Iterable[int], int]] = [(Tunnel.MESH, _mesh_peers(views), 0)]
    groups += [(tunnel_of(view), view.peers, view.settings.mtu) for view in views.networks.values()]
    for tunnel, numbers, mtu in groups:
        for peer in filter(None, map(views.peers.get, numbers)):  # all but this node
            state = states.of(peer)
            if tunnel is Tunnel.ENCRYPTED or state.accepts_encrypted:
                yield Tunnel.ENCRYPTED, peer, mtu
            if state.sends_plain or (tunnel is Tunnel.MESH and state.sends_encrypted):
                yield tunnel, peer, mtu

    # Two entry nodes without traffic change over too, so that their first connection is encrypted.
    for peer in views.mesh.peers.values() if views.mesh.shares and views.place.plain_until else ():
        is_changing_over = states.of(peer) in (PathState.TRIAL, PathState.SWITCHED)
        if is_changing_over and not peer.is_down and peer.number != views.place.number:
            yield Tunnel.ENCRYPTED, peer, 0


def tunnels_of(views: Views, local: DataPath) -> frozenset[Tunnel]:
    """Return the tunnels on which probes may arrive."""
    states = PathStates(views, local)
    groups = [(tunnel_of(view), view.peers) for view in views.networks.values()]
    groups += [(Tunnel.MESH, views.mesh.peers)] if views.mesh.shares else []
    tunnels = set()
    for tunnel, peers in groups:
        for state in {states.of(peer) for peer in peers.values() if peer.number != views.place.number}:
            if state.accepts_encrypted:
                tunnels.add(Tunnel.ENCRYPTED)
            if state.accepts_plain or tunnel is not Tunnel.OVERLAY:
                tunnels.add(tunnel)
    return frozenset(tunnels)


def affects_paths(changes: Changes) -> bool:
    """Whether these changes may affect paths or tunnels. A node that is already a peer may join a network."""
    if changes.peers or changes.mesh_peers or changes.place or any(None in delta for delta in changes.shares):
        return True
    return any(
        net.settings.old != net.settings.new or any(None in delta for delta in net.endpoints)
        for net in changes.networks
    )


def _mesh_peers(views: Views) -> list[int]:
    """No traffic flows between two nodes that serve no port. An entry node stays a peer while it is down."""
    serving = {number for _, _, number in views.mesh.shares}
    serves = views.place.number in serving
    return [number for number, peer in views.mesh.peers.items() if not peer.is_down and (serves or number in serving)]


@dataclass
class _Round:
    target: Target
    ticket: int = 0
    """A sequence number that identifies this round's entry in the schedule; entries with older numbers are ignored."""
    verdict: Verdict | None = None
    attempts: int = 0
    small_answers: int = 0
    has_peer_probe: bool = False
    missing: set[Kind] = field(default_factory=lambda: set(Kind))


class Rounds:
    def __init__(self) -> None:
        self._rounds: dict[PeerPath, _Round] = {}
        self._schedule: list[tuple[float, int, PeerPath]] = []
        self._tickets = count(1)
        self.faults: dict[PeerPath, Verdict] = {}
        """The last verdict of each path that is not open."""
        self.reached_in_mesh: set[int] = set()
        """The peers whose last verdict in the mesh's tunnel was OPEN, even if they are no longer probed."""

    def set_paths(self, paths: Mapping[PeerPath, Target], now: float) -> None:
        """Probe these paths from now on. A path whose target has changed is reset."""
        for path in [path for path, state in self._rounds.items() if paths.get(path) != state.target]:
            del self._rounds[path]
            self.faults.pop(path, None)
        for path, target in paths.items():
            if path not in self._rounds:
                self._begin(path, target, None, at=now)

    def target_of(self, path: PeerPath) -> Target:
        return self._rounds[path].target

    def paths(self) -> Collection[PeerPath]:
        return self._rounds.keys()

    def open_through_wireguard(self) -> Iterator[Peer]:
        for path, state in self._rounds.items():
            if path.tunnel is Tunnel.ENCRYPTED and state.verdict is Verdict.OPEN:
                yield state.target.peer

    def has(self, path: PeerPath) -> bool:
        return path in self._rounds

    def verdict_of(self, path: PeerPath) -> Verdict | None:
        """Return None during the path's first round."""
        return self._rounds[path].verdict

    def restart(self, path: PeerPath, now: float) -> None:
        self._begin(path, self._rounds[path].target, None, at=now)

    def attempts(self, now: float) -> Iterator[tuple[PeerPath, list[Kind]]]:
        """Yield what must be sent now, and conclude the rounds that have used up their attempts."""
        budget = ATTEMPTS_PER_SECOND_MAX
        while budget and self._schedule and self._schedule[0][0] <= now:
            _, ticket, path = heapq.heappop(self._schedule)
            state = self._rounds.get(path)
            if state is None or state.ticket != ticket:
                continue
            if state.attempts >= self._max_attempts():
                self._begin(path, state.target, _verdict_on_timeout(state), at=now)
                continue
            budget -= 1
            state.attempts += 1
            heapq.heappush(self._schedule, (now + ATTEMPT_SECONDS, ticket, path))
            yield path, sorted(state.missing | {Kind.SMALL})

    def record_peer_probe(self, path: PeerPath) -> None:
        """Record the peer's own probe. It counts only after a failed attempt, as the path may have just closed."""
        if path in self._rounds and self._rounds[path].attempts > 1:
            self._rounds[path].has_peer_probe = True

    def answered(self, path: PeerPath, kind: Kind, now: float) -> None:
        state = self._rounds.get(path)
        if state is None or not state.attempts:
            return
        state.missing.discard(kind)
        # A suspect gets further small probes, whose answers say nothing about the other kinds.
        state.small_answers = min(state.small_answers + (kind is Kind.SMALL), state.attempts)
        if state.verdict in (Verdict.PEER_SILENT, Verdict.NO_ANSWERS):
            state.verdict = None
            del self.faults[path]
        if not state.missing:
            pause = max(ROUND_SECONDS, 2 * len(self._rounds) / ATTEMPTS_PER_SECOND_MAX)
            self._begin(path, state.target, Verdict.OPEN, at=now + pause)
        elif state.small_answers > _SMALL_ANSWERS_MAX:
            verdict = Verdict.CHECKSUMS if Kind.OFFLOADED in state.missing else Verdict.ONLY_SMALL
            self._begin(path, state.target, verdict, at=now + ATTEMPT_SECONDS)

    def _begin(self, path: PeerPath, target: Target, verdict: Verdict | None, *, at: float) -> None:
        ticket = next(self._tickets)
        self._rounds[path] = _Round(target, ticket, verdict)
        heapq.heappush(self._schedule, (at, ticket, path))
        if verdict in (None, Verdict.OPEN):
            self.faults.pop(path, None)
        elif verdict is not None:
            self.faults[path] = verdict
        if path.tunnel is Tunnel.MESH and verdict is Verdict.OPEN:
            self.reached_in_mesh.add(path.number)
        elif path.tunnel is Tunnel.MESH and verdict is not None:
            self.reached_in_mesh.discard(path.number)

    def _max_attempts(self) -> float:
        return (_PROPAGATION_SECONDS + 2 * grace_seconds(period_seconds(1.0, len(self._rounds)))) / ATTEMPT_SECONDS


def _verdict_on_timeout(state: _Round) -> Verdict | None:
    if len(state.missing) < len(Kind):
        return state.verdict  # too few were answered to judge the other kinds
    return Verdict.NO_ANSWERS if state.has_peer_probe else Verdict.PEER_SILENT
