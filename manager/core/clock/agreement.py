"""Decide from the clocks of all machines which time is right, and when a manager switches to it (pure)."""

from collections.abc import Collection, Sequence
from typing import Final

from msgspec import Struct

TOLERANCE_SECONDS: Final = 30.0
"""Clocks within this tolerance agree, and a smaller clock step is followed immediately."""

SETTLE_SECONDS: Final = 30.0
"""How long a majority must show another time before a manager switches to it. A shorter jump changes nothing."""


class PeerClock(Struct, frozen=True):
    """The offsets of another manager's system clock and of its cluster time, which is None until it is established."""

    system: float
    cluster: float | None = None


class Readings(Struct, frozen=True, kw_only=True):
    """The offsets of all clocks that a manager knows. Only the leader knows those of `workers`."""

    cluster: float
    system: float
    peers: Sequence[PeerClock] = ()
    workers: Collection[float] = ()
    has_quorum: bool = True


class Agreement(Struct, frozen=True):
    """`switch_to` is the manager's new cluster time. `reference` is what clocks are compared with: None while a
    majority shows a new time that has not settled yet."""

    reference: float | None
    switch_to: float | None = None


class TimeSelector:
    """The state that one manager keeps between decisions. `now` is monotonic time."""

    def __init__(self, *, now: float) -> None:
        self.is_established = False
        """Whether the cluster time is confirmed, rather than just this manager's clock at startup."""
        self._started_at = now
        self._candidate: tuple[float, float] | None = None
        """A new time that the majority shows, and since when."""

    def decide(self, readings: Readings, *, now: float) -> Agreement:
        peers = [peer.system for peer in readings.peers]
        managers = [readings.system, *peers]
        majority = _majority(managers) if peers else None
        if majority is None:
            majority = _majority([*managers, *readings.workers])
        if not self.is_established:
            learned = _learned_from_peers(readings, majority)
            if learned is not None and not agree(learned, readings.cluster):
                return Agreement(learned, switch_to=learned)
            self.is_established = learned is not None or now - self._started_at >= SETTLE_SECONDS
        # Workers can confirm a manager's clock or contradict it, but never supply the time: they are not trusted.
        candidate = next((offset for offset in managers if majority is not None and agree(offset, majority)), None)
        if candidate is None or agree(candidate, readings.cluster):
            self._candidate = None
            is_outvoted = majority is not None and not agree(majority, readings.cluster)
            return Agreement(majority if is_outvoted else readings.cluster)
        if self._candidate is None or not agree(self._candidate[0], candidate) or not readings.has_quorum:
            self._candidate = (candidate, now)
        if now - self._candidate[1] < SETTLE_SECONDS:
            return Agreement(None)
        self._candidate = None
        return Agreement(candidate, switch_to=candidate)


def agree(first: float, second: float) -> bool:
    return abs(first - second) <= TOLERANCE_SECONDS


def _majority(offsets: Sequence[float]) -> float | None:
    """Return an offset with which more than half agree. If there is such a group, the median is in it."""
    median = sorted(offsets)[len(offsets) // 2]
    return median if 2 * sum(agree(offset, median) for offset in offsets) > len(offsets) else None


def _learned_from_peers(readings: Readings, majority: float | None) -> float | None:
    """Return the time that a newly started manager can take from the other managers, if any."""
    if majority is not None:
        return next((peer.system for peer in readings.peers if agree(peer.system, majority)), None)
    return next((peer.cluster for peer in readings.peers if peer.cluster is not None), None)
