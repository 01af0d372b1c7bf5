"""What a node records about a volume's transfers, and which snapshots it therefore keeps. Pure."""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

HOLD_SECONDS: Final = 86400.0
"""How long a primary keeps a snapshot for a peer that has stopped pulling."""
PEERS_MAX: Final = 2
"""A volume has at most two peers: a standby and the destination of a move."""


class Timestamp(Struct, frozen=True):
    boot: str
    uptime_seconds: float
    wall_seconds: float


class Replica(Struct, frozen=True):
    """The snapshot of the last complete round. It has every write that was made before `requested_at`."""

    uuid: str
    epoch: int
    requested_at: Timestamp


class Hold(Struct, frozen=True):
    """Snapshots that a peer has or is receiving, kept as the parents of later transfers."""

    peer_node_id: str
    uuids: tuple[str, ...]
    expires_at: float


class ReplicationState(Struct, frozen=True):
    replica: Replica | None = None
    holds: tuple[Hold, ...] = ()

    @property
    def kept_uuids(self) -> set[str]:
        return {uuid for hold in self.holds for uuid in hold.uuids} | ({self.replica.uuid} if self.replica else set())


def with_hold(
    state: ReplicationState, peer_node_id: str, uuids: Iterable[str], *, now: float, interval_seconds: float
) -> ReplicationState:
    """Set the snapshots kept for a peer. An unchanged hold is renewed only when half expired, to avoid idle writes."""
    hold = Hold(peer_node_id, tuple(sorted(set(uuids) - {""})), now + HOLD_SECONDS + 2 * interval_seconds)
    for old in state.holds:
        if replace(old, expires_at=hold.expires_at) == hold and hold.expires_at - old.expires_at < HOLD_SECONDS / 2:
            return state
    others = sorted((old for old in state.holds if old.peer_node_id != peer_node_id), key=lambda h: -h.expires_at)
    return replace(state, holds=(hold, *others)[:PEERS_MAX])


def without_expired_holds(state: ReplicationState, *, now: float) -> ReplicationState:
    return replace(state, holds=tuple(hold for hold in state.holds if hold.expires_at > now))


def without_superseded_replica(state: ReplicationState, *, granted_epoch: int) -> ReplicationState:
    """Drop the replica if this node has been the volume's primary since receiving it, which makes it obsolete."""
    return replace(state, replica=None) if state.replica and state.replica.epoch < granted_epoch else state


def age_seconds(then: Timestamp, now: Timestamp) -> float | None:
    """Return the time since `then` by the monotonic or the wall clock, whichever is longer. Return None if the node has
    rebooted and its wall clock has gone back.
    """
    wall_seconds = now.wall_seconds - then.wall_seconds
    if then.boot == now.boot:
        return max(wall_seconds, now.uptime_seconds - then.uptime_seconds)
    return wall_seconds if wall_seconds >= now.uptime_seconds else None
