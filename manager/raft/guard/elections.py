"""Election timers and vote counting: when this member may campaign, and whose votes count (pure).

A member campaigns when its election timeout expires. It does so much sooner once the stream to the leader has ended,
which happens immediately when the leader's process dies on a running machine. A live leader is heard again before that
shorter timeout expires. A member campaigns later than usual after terms were lost to timeouts, and while the leader is
only stalled, which is detected by the TCP acknowledgements that the leader's kernel still sends.

This adds three rules that the core lacks. Pre-vote: a member campaigns only after a majority has agreed to vote for it,
so a partitioned member does not depose the leader when it returns. Leader stickiness: a member that heard a leader
within the minimum election timeout does not help to depose it. Each vote counts once, however often it arrives.
"""

from collections.abc import Callable
from typing import Final

from pyswarm.manager.raft.records.rules import ALL_RULES, Rules

Uniform = Callable[[float, float], float]

LINK_LOSS_HEARTBEATS: Final = (1.5, 3.0)
"""The range, in heartbeats, of the random timeout that applies after the stream to the leader has ended."""

PROBE_HEARTBEATS: Final = 1.5
"""A leader that has been silent for this many heartbeats is probed."""

STALL_GRACE_SECONDS: Final = 4.0
"""For this long after a peer's last message, its kernel's TCP acknowledgements count as signs of life."""

TRANSFER_TIMEOUTS: Final = 3
"""After a leadership transfer, the successor has this many of the longest election timeouts to get elected."""

GROWTH_SECONDS_MAX: Final = 6.0
"""The maximum growth of the election timeout's upper bound."""

HALF_LIFE_SECONDS: Final = 30.0
STALL_FACTOR_MAX: Final = 2.0


class Elections:
    def __init__(
        self,
        *,
        own_id: str,
        election_seconds: tuple[float, float],
        heartbeat_seconds: float,
        now: float,
        uniform: Uniform,
        rules: Rules = ALL_RULES,
    ) -> None:
        self._rules = rules
        self._own_id = own_id
        self._low, self._high = election_seconds
        self._heartbeat_seconds = heartbeat_seconds
        self._uniform = uniform
        self.backoff = ElectionBackoff(election_seconds, now)
        self._term = 0
        self._is_term_contested = False
        """Whether `_term` has a leader or a candidate that has neither crashed nor transferred leadership."""
        self._leader_heard_at = float("-inf")
        self._leader_alive_at = float("-inf")
        """The leader's last message, or a later TCP acknowledgement from its machine."""
        self._has_leader_resigned = False
        self.suspects_leader = False
        """Whether the stream to the leader has ended, and the leader has not been heard from since."""
        self.should_yield = False
        """Campaign later than all others, but still campaign: this member may be the only one with a complete log."""
        self._abstains_until = float("-inf")
        """This member has transferred leadership, and does not campaign before this time unless it hears a leader."""
        self._base_timeout = 0.0
        self._deadline = 0.0
        self._pre_vote_term = 0
        self._requested_term, self._requested_at = 0, 0.0
        """The term and time of the last pre-vote request; retained after it succeeds."""
        self._supporters: set[str] = set()
        self._count_term = 0
        self._voters: set[str] = set()
        self.transfer_term = 0
        """The term in which this member campaigns because of a leadership transfer."""
        self.reset_timer(now)

    @property
    def election_seconds(self) -> tuple[float, float]:
        """The current range of the election timeout."""
        return self._low * self.backoff.factor, self._high * self.backoff.factor

    @property
    def growth_seconds(self) -> float:
        """How far the election timeout's upper bound currently exceeds the configured one."""
        return self._high * (self.backoff.factor - 1)

    @property
    def _timeout(self) -> float:
        return self._base_timeout * self.backoff.factor

    def reset_timer(self, now: float) -> None:
        """Restart the election timer with a new random timeout."""
        self._base_timeout = self._uniform(self._low, self._high)
        self._deadline = now + self._timeout

    def take_part(self, term: int, now: float) -> None:
        """This member follows, votes or campaigns in `term`. If a timeout ended the previous one, back off."""
        if term > self._term:
            if self._is_term_contested:
                self.backoff.term_lost(now)
                self._deadline = now + self._timeout
            self._term = term
            self._is_term_contested = True

    def leader_heard(self, term: int, now: float) -> None:
        self.take_part(term, now)
        self._is_term_contested = True
        self._leader_heard_at = self._leader_alive_at = now
        self.suspects_leader = self._has_leader_resigned = False
        self._abstains_until = now
        self._pre_vote_term = 0
        # Reuse the timeout drawn for this leadership: drawing a random number costs more than all the rest here.
        self._deadline = now + self._timeout

    def should_probe(self, now: float) -> bool:
        """Whether the leader is silent, and may be only stalled."""
        if self.suspects_leader or self._has_leader_resigned:
            return False
        return PROBE_HEARTBEATS * self._heartbeat_seconds <= now - self._leader_heard_at < STALL_GRACE_SECONDS

    def leader_acknowledged(self, at: float) -> None:
        """Record the silent leader's last TCP acknowledgement. If it was for a probe, restart the timer from `at`."""
        if at >= self._leader_heard_at + PROBE_HEARTBEATS * self._heartbeat_seconds:
            self._leader_alive_at = max(self._leader_alive_at, at)
            self._deadline = max(self._deadline, at + self._timeout)

    def discount_stall(self, seconds: float, now: float) -> None:
        """Do not count a local stall against the leader."""
        self._leader_heard_at = min(self._leader_heard_at + seconds, now)
        self._leader_alive_at = min(self._leader_alive_at + seconds, now)
        self._deadline = min(self._deadline + seconds, now + self._timeout)
        self.backoff.stalled(seconds, now)

    def transfer_started(self, now: float) -> None:
        """This leader has told a successor to campaign, and must not compete with it.

        A leader's timer has long expired, so it would campaign as soon as it learns of the successor's term. That may
        be before the successor's vote request arrives, which waits for a disk.
        """
        _, high = self.election_seconds
        self._abstains_until = now + TRANSFER_TIMEOUTS * high

    def transfer_announced(self, now: float) -> None:
        """The leader has told this member to campaign. Like any campaign, this one gets a whole election timeout."""
        self.reset_timer(now)
        self._leader_heard_at = self._leader_alive_at = float("-inf")
        self._is_term_contested = False

    def transfer_seen(self, term: int) -> None:
        """A member campaigns in `term` because of a leadership transfer, so the previous term was not lost."""
        if term > self._term:
            self._is_term_contested = False

    def leader_resigned(self) -> None:
        """The leader has asked for a pre-vote, so it is silent because it has stepped down."""
        self._has_leader_resigned = True

    def leader_disconnected(self, now: float) -> None:
        """The stream to the leader has ended: it may be dead, and should be deposed soon if it is."""
        self.suspects_leader = True
        self._is_term_contested = False
        self.shorten_timer(now)

    def shorten_timer(self, now: float) -> None:
        """Shorten the election timer to at most a few heartbeats."""
        low, high = LINK_LOSS_HEARTBEATS
        delay = self._uniform(low * self._heartbeat_seconds, high * self._heartbeat_seconds)
        self._deadline = min(self._deadline, now + delay)

    def is_due(self, now: float) -> bool:
        delay = 2 * self._high * self.backoff.factor if self.should_yield else 0.0
        return now >= max(self._deadline + delay, self._abstains_until)

    def is_sticky(self, now: float) -> bool:
        """Whether a leader was heard so recently that this member must not help to depose it."""
        low, _ = self.election_seconds
        return self._rules.sticky_leader and not self.suspects_leader and now - self._leader_alive_at < low

    def knows_leader(self, now: float) -> bool:
        """Whether a leader was heard from within twice the maximum election timeout, long enough for an election."""
        return now - self._leader_alive_at < self._high * 2 + self.growth_seconds

    def begin_pre_vote(self, term: int, now: float) -> None:
        self._pre_vote_term = term
        self._requested_term, self._requested_at = term, now
        self._supporters = {self._own_id}
        self.reset_timer(now)

    def wins_tie(self, other: str, term: int, now: float) -> bool:
        """Whether this member and `other` are pre-voting for the same term right now, and this one wins the tie.

        If both campaigned, the vote would split and the group would wait another election timeout. The tie-break lasts
        one heartbeat, because a campaign that has not started by then may never start.
        """
        return (
            term == self._requested_term and now < self._requested_at + self._heartbeat_seconds and self._own_id < other
        )

    def granted_pre_vote(self, now: float) -> None:
        """After granting a pre-vote, delay this member's campaign so that the two do not collide."""
        self._deadline = max(self._deadline, now + self._heartbeat_seconds)

    def record_pre_vote(self, voter: str, term: int, *, needed: int) -> bool:
        """Record a granted pre-vote. Return True, once per pre-vote, when a majority is reached."""
        if term != self._pre_vote_term:
            return False
        self._supporters.add(voter)
        if len(self._supporters) < needed:
            return False
        self._pre_vote_term = 0
        return True

    def begin_campaign(self, term: int) -> None:
        """Begin to count votes for this member in `term`."""
        if term != self._count_term:
            self._count_term = term
            self._voters = {self._own_id}

    def record_vote(self, voter: str, term: int) -> bool:
        """Return whether a vote counts: it must be for the current candidacy, and the first from that voter."""
        if term != self._count_term or (self._rules.count_votes_once and voter in self._voters):
            return False
        self._voters.add(voter)
        return True


class ElectionBackoff:
    """Lengthens the election timeout after stalls, and after the terms that `Elections` counts as lost.

    An election adds load: a new leader rebuilds its state, and all agents reconnect. With a fixed timeout, that load
    deposes the next leader too, and an election that takes longer than the timeout never ends.
    """

    def __init__(self, election_seconds: tuple[float, float], now: float) -> None:
        self._low, high = election_seconds
        self._factor_max = 1 + GROWTH_SECONDS_MAX / high
        self._decayed_at = now
        self.factor = 1.0
        """The multiplier of both ends of the configured range."""

    def term_lost(self, now: float) -> None:
        self.decay(now)
        self.factor = min(self.factor * 2, self._factor_max)

    def stalled(self, seconds: float, now: float) -> None:
        """This member was stalled. The others probably have a similar load, so allow them a similar delay."""
        self.decay(now)
        self.factor = max(self.factor, min(1 + seconds / self._low, STALL_FACTOR_MAX, self._factor_max))

    def decay(self, now: float) -> None:
        if self.factor > 1.0:
            self.factor = max(1.0, self.factor * 0.5 ** ((now - self._decayed_at) / HALF_LIFE_SECONDS))
        self._decayed_at = now
