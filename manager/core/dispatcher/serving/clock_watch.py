"""Track the agents' clocks on the leader: their offsets, the ClockSkew condition, and nodes locked out by clock skew.

manager/member/clock_monitor.py determines the reference time; manager/core/dispatcher/clock_skew.py decides on the
condition.
"""

import math
from collections.abc import Collection, Mapping

from pyswarm.common.clock import Clock
from pyswarm.common.heartbeat_timing import OUTAGE_RECONNECT_SECONDS
from pyswarm.common.rpc.identity import Caller
from pyswarm.manager.core.dispatcher.clock_skew import DISRUPTIVE_SECONDS, SkewTracker
from pyswarm.manager.core.dispatcher.serving.node_writer import NodeWriter
from pyswarm.manager.store.store import Store
from pyswarm.proto.model.conditions import CLOCK_SKEW


class ClockWatch:
    """The agents' clock offsets. Exists only while this manager is the leader."""

    def __init__(self, *, store: Store, node_writer: NodeWriter, clock: Clock) -> None:
        self._node_writer = node_writer
        self._clock = clock
        self.offsets: dict[str, float] = {}
        """By node with a session: its wall time minus this manager's monotonic time."""
        self._tracker = SkewTracker(
            node.id for node in store.view.nodes() if any(c.type == CLOCK_SKEW for c in node.status.conditions)
        )
        self._managers: Mapping[str, float] = {}
        self._own_skew = 0.0
        """How far this machine's system clock is from the cluster time."""
        self._certificates: dict[str, tuple[float, float]] = {}
        """The validity period of the certificate of each node's last session."""
        self._grace_until: dict[str, float] = {}

    @property
    def live_managers(self) -> Collection[str]:
        """The managers whose clocks Raft has reported within the last few seconds."""
        return self._managers.keys()

    def certificate_expiry(self, node_id: str) -> float | None:
        """Return when the certificate of the node's last session expires. An agent reconnects after each renewal."""
        validity = self._certificates.get(node_id)
        return validity[1] if validity is not None else None

    def opened(self, caller: Caller, time: float) -> None:
        """A node has opened a session, at `time` by its own clock."""
        self._certificates[caller.node_id] = (caller.issued_at, caller.expires_at)
        self._grace_until.pop(caller.node_id, None)
        self.note_time(caller.node_id, time)

    def note_time(self, node_id: str, time: float) -> None:
        if time and math.isfinite(time):
            self.offsets[node_id] = time - self._clock.monotonic()

    def ended(self, node_id: str) -> None:
        self.offsets.pop(node_id, None)

    def removed(self, node_id: str) -> None:
        self.ended(node_id)
        self._tracker.forget(node_id)
        self._certificates.pop(node_id, None)
        self._grace_until.pop(node_id, None)

    def evaluate(self, reference: float | None, managers: Mapping[str, float], *, own_offset: float) -> None:
        """Update the conditions, unless `reference` is None. `managers` has the offsets that Raft has reported."""
        now = self._clock.monotonic()
        self._managers, self._own_skew = managers, now + own_offset - self._clock.now()
        if reference is not None:
            for node_id, condition in self._tracker.update({**self.offsets, **managers}, reference, now=now).items():
                self._node_writer.observe_condition(node_id, CLOCK_SKEW, condition)

    def may_be_locked_out(self, node_id: str) -> bool:
        """Return whether a timed-out node may be alive, but locked out by clock skew or its expired certificate.

        A failed TLS handshake does not identify the node, so this is inferred. If the node has to fix the problem
        itself, it gets the same grace period as after an outage.
        """
        now = self._clock.now()
        # If the node has had no session with this leader, assume the shortest likely validity period.
        begins, ends = self._certificates.get(node_id, (now - DISRUPTIVE_SECONDS, now + DISRUPTIVE_SECONDS))
        if begins <= now <= ends and not begins <= now + self._own_skew <= ends:
            return True  # it is this machine that rejects the node's certificate
        is_skewed = self._tracker.may_fail_tls(node_id)
        if is_skewed and node_id in self._managers:
            return True  # Raft uses the cluster time, and is still in contact with the machine
        if is_skewed or not begins <= now <= ends:
            monotonic = self._clock.monotonic()
            return monotonic < self._grace_until.setdefault(node_id, monotonic + OUTAGE_RECONNECT_SECONDS)
        return False
