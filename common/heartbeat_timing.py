"""Heartbeat timeouts and reconnect delays, shared by managers and agents (pure).

They are defined together because each side depends on the other's figures: an agent whose connection dies must
reconnect before the leader marks its node down. `tests/common/test_heartbeat_timing.py` simulates agents through blips
and outages to check this.

A blip (a short interruption from load or packet loss, which happens daily) must not move any task, while a dead node's
tasks must run elsewhere within seconds. The leader cannot distinguish the two until the blip ends, so its timeout is
exactly the longest gap in heartbeats that a blip of `BLIP_SECONDS` can cause.

`period` is the heartbeat period in seconds. It grows with the cluster, and most timeouts grow with it, because managers
of thousands of nodes see bursts in which all nodes call at once.
"""

from typing import Final

from pyswarm.common.backoff import Backoff

BLIP_SECONDS: Final = 3.0
"""The longest blip that must not cause any task to move."""

BEATS_PER_SECOND_MAX: Final = 250
"""The cluster-wide limit. Each heartbeat costs 2 ms of CPU time across the agent, its manager and the leader."""

SLOW_BEATS_PER_SECOND_MAX: Final = 60
SLOW_PERIOD_SECONDS_MAX: Final = 20.0
"""The limit on the heartbeat rate while heartbeats arrive late, and the longest period that this limit can cause. A
longer period also lengthens the agents' timeouts, so they wait for a slow leader instead of reconnecting.
"""

# -- detecting local stalls

STALL_CHECK_SECONDS: Final = 0.1
STALL_SECONDS: Final = 0.05
"""Both sides count towards a timeout only the time in which they were running, and check this every
STALL_CHECK_SECONDS. A timer that fires STALL_SECONDS late means that the process stalled: it was frozen, starved of CPU
or busy. Messages sent meanwhile may be waiting unread.
"""


# -- the leader's timeouts


def period_seconds(configured: float, nodes: int, *, is_slow: bool = False) -> float:
    """Return the heartbeat period: longer than configured if the heartbeat rate would be too high.

    `is_slow`: heartbeats have been arriving late.
    """
    slow_period = min(nodes / SLOW_BEATS_PER_SECOND_MAX, SLOW_PERIOD_SECONDS_MAX) if is_slow else 0.0
    return max(configured, nodes / BEATS_PER_SECOND_MAX, slow_period)


def grace_seconds(period: float) -> float:
    """Return the heartbeat timeout of a node that has never been late.

    It covers the period that was ending when a blip began, the blip, and the reconnect: one lost attempt, a backoff
    delay and a handshake.
    """
    reconnect_seconds = CONNECT_SECONDS + reconnect_backoff(period).cap_seconds + HANDSHAKE_SECONDS
    return period + max(BLIP_SECONDS, period / 2) + reconnect_seconds


def late_seconds(period: float) -> float:
    """Return the delay beyond which a late heartbeat indicates slow managers, because a failover cannot explain it."""
    return heartbeat_timeout_seconds(period, 0) + 1.0


OVERDUE_SECONDS: Final = 2.0
"""A node counts as silent once its heartbeat is this late. That is less than any timeout, so when the first
of many nodes times out, the others are counted with it.
"""

LATENESS_SECONDS_MAX: Final = 6.0
"""The maximum extension of the timeout for a node whose heartbeats have been late."""

FIRST_SESSION_SECONDS: Final = 60.0
"""How long an admitted node may take to open its first session before it counts as down. Its pyswarmd abandons and
cleans up the join when its daemons have been idle for this long.
"""

STARTUP_SECONDS_MAX: Final = 600.0
"""How long pyswarmd waits for a daemon to start on a machine that stays busy."""

RESTART_SECONDS: Final = 30.0
"""How long an agent that announced its shutdown, as for an upgrade, may take to reconnect."""

RESTART_PERIODS: Final = 6
"""RESTART_SECONDS is extended to this many configured periods, because a long period indicates slow machines."""

ANNOUNCEMENT_SECONDS: Final = 1.0
"""The timeout for announcing a shutdown. Waiting longer would only lengthen the gap in the node's heartbeats."""

NEW_LEADER_SECONDS: Final = 2.0
RECONNECTS_PER_SECOND: Final = 50
"""After a leader change, nodes get this extra time, plus the time that the new leader needs to open all sessions at
this minimum rate. It cannot distinguish dead nodes from queued ones.
"""

OUTAGE_RECONNECT_SECONDS: Final = 60.0
"""How long nodes that had no manager may take to reconnect once there is one.

The manager's machine may have come back with another network card. A node's kernel keeps sending to the old MAC address
for up to 45 s after its last reply, then for 5 s more, then probes it three times a second apart, and only then
broadcasts (arp(7): `base_reachable_time`, `delay_first_probe_time`, `ucast_solicit`). A connection attempt and a
backoff delay may be in progress by then.
"""

QUEUED_NOTICE_SECONDS: Final = 2.0
"""How often a node is notified that it is queued, while many nodes open sessions."""

RELEASE_SECONDS: Final = 2.0
"""The longest that a stopping task waits for other nodes to confirm that they send it no new connections. Docker always
waits this long.
"""


# -- the agent's timeouts and retries


def heartbeat_timeout_seconds(period: float, unanswered: int) -> float:
    """Return how long a heartbeat may stay unanswered before another connection is tried.

    TCP's exponential retransmission alone would get through only seconds after a blip ends. But if heartbeats stay
    unanswered on several connections in a row (`unanswered` before this one), the leader is slow and the network is
    fine. New connections and sessions would only slow it further.
    """
    maximum = max(2.5, 0.4 * period)
    return min(_prompt_seconds(period) * (1 + unanswered), maximum)


def is_prompt(seconds: float, period: float) -> bool:
    """Whether a response time shows that both the network and the leader are healthy."""
    return seconds < _prompt_seconds(period) / 2


def _prompt_seconds(period: float) -> float:
    return min(max(1.0, 2 * period), max(2.5, 0.4 * period))


def reconnect_backoff(period: float) -> Backoff:
    """Return the backoff between attempts to open a session.

    In a small cluster the leader's timeout is little more than a blip, so agents retry quickly. A large cluster has a
    longer period and longer delays, which spares a new leader a thundering herd.
    """
    return Backoff(first_seconds=0.1, cap_seconds=max(0.4, min(period, 2.0)))


REFUSED_BACKOFF: Final = Backoff(first_seconds=0.5, cap_seconds=600.0)
"""The delay between attempts of a node that the managers refuse, because it was removed."""

DUPLICATE_BACKOFF: Final = Backoff(first_seconds=5.0, cap_seconds=10.0)
"""The retry delay on a machine cloned from another node's disk. Each retry tells the leader about the clone."""

CONNECT_SECONDS: Final = 0.2
"""The timeout of the first connection attempt, up to the manager's handshake."""

HANDSHAKE_SECONDS: Final = 0.1
"""The duration of a successful attempt, including opening the session."""

UNANSWERED_CONNECT_SECONDS: Final = 1.0
CONNECT_SECONDS_MAX: Final = 2.0


def connect_seconds(last: float, *, silent_for: float, period: float | None) -> float:
    """Return the next connect timeout, after `silent_for` seconds without a response and a last timeout of `last`.

    During a blip it is better to retry soon, or to try another manager. After that, or where the leader's timeout is
    longer, there is time for high-latency links and busy machines, including this one, which may not have had time to
    notice a response. `period` is None until the cluster's period is known.
    """
    if period is None:
        longest = CONNECT_SECONDS_MAX
    else:
        longest = CONNECT_SECONDS + max(0.0, period / 2 - BLIP_SECONDS)
        if silent_for >= BLIP_SECONDS:
            longest = max(longest, UNANSWERED_CONNECT_SECONDS)
    return min(4 * last, longest, CONNECT_SECONDS_MAX)


def handshake_timeout_seconds(last: float, period: float | None) -> float:
    """Return the next timeout after a manager accepted the connection but did not complete the handshake.

    The manager is busy, and thousands of retrying nodes would waste its CPU on abandoned handshakes. In a small cluster
    it is more likely gone, and waiting would get the node marked down. `period` is None until the cluster's period is
    known.
    """
    return min(4 * last, 20.0 if period is None else min(max(2.0, period), 20.0))


def session_open_seconds(failed_attempts: int, period: float | None) -> float:
    """Return how long a manager may take to open a session, or to report that the node is queued.

    When all agents of a large cluster reconnect, the leader opens sessions at a limited rate, and retrying only loses
    the place in the queue. `period` is None until the cluster's period is known.
    """
    maximum = 40.0 if period is None else min(max(1.5 * QUEUED_NOTICE_SECONDS, 2 * period), 40.0)
    return min(5.0 * 2.0 ** min(failed_attempts, 8), maximum)


def session_reopen_seconds(period: float) -> float:
    """Return how long a manager whose session ended may take to open the next before another manager is tried.

    It may be cut off from the leader, whose timeout is short. In a large cluster the timeout is longer, and all agents
    reopen their sessions at once.
    """
    return max(1.0, period)


QUEUED_TIMEOUT_SECONDS: Final = 5 * QUEUED_NOTICE_SECONDS
"""The timeout for the next message after a manager has reported that the node is queued."""
