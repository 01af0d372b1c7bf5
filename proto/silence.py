"""How much silence managers and agents bear of each other, and how soon an agent is heard again (pure).

Both sides read one account here, because each figure of the one is a promise to the other. An agent that finds its line
dead must have found another before the leader gives its node up. `tests/proto/test_silence.py` plays agents through
blips and outages and holds the two against each other.

What is at stake: a blip, which a machine under load or a line that drops packets has every day, must move no task, and
a dead node's tasks must run elsewhere within seconds. From the leader both look the same until the blip is over. So it
bears the longest silence that a blip of `BLIP_SECONDS` can cause, and nothing more.

Periods are those of the heartbeat, in seconds. They grow with the cluster, and most patience with them: managers of
thousands of nodes have moments in which all of them want something.
"""

from typing import Final

from pyswarm.proto.backoff import Backoff

BLIP_SECONDS: Final = 3.0
"""The longest blip that must move nothing."""

BEATS_PER_SECOND_MAX: Final = 250
"""A heartbeat costs the agent, the manager it is connected to and the leader 2 ms of processor time together."""

# -- what counts as silence

LOOK_SECONDS: Final = 0.1
LATE_SECONDS: Final = 0.05
"""Both sides count only the time in which they could have heard something, and look so often whether they ran. A timer
that is so much late says that the process did not: it was frozen, others had the processors, or it did something else
all the while. What was said meanwhile may be here, unread."""


# -- what the leader bears


def period_seconds(wanted: float, nodes: int) -> float:
    """Return the period that nodes are to keep: longer than wanted where the heartbeats would be too many."""
    return max(wanted, nodes / BEATS_PER_SECOND_MAX)


def grace_seconds(period: float) -> float:
    """Return how long a node that was never late may be silent.

    That is the period that was running out when a blip began, the blip, and the way back: an attempt that was lost, a
    pause, and a handshake.
    """
    way_back = CONNECT_SECONDS + pauses(period).cap_seconds + HANDSHAKE_SECONDS
    return period + max(BLIP_SECONDS, period / 2) + way_back


LATENESS_SECONDS_MAX: Final = 6.0
"""How much longer at most, for a node whose heartbeats have been coming late."""

FIRST_SESSION_SECONDS: Final = 60.0
"""How long a node that was admitted may take to open its first session: it counts as down then. Its pyswarmd gives up
when its daemons have been idle for so long, and keeps nothing of the attempt to join."""

COMING_UP_SECONDS_MAX: Final = 600.0
"""How long pyswarmd waits for a daemon on a machine that is busy all the while."""

RESTART_SECONDS: Final = 30.0
"""How long an agent may take to come back that was told to end and has said so, as for an upgrade."""

RESTART_PERIODS: Final = 6
"""Or so many of the periods that the administrator has set, if that is longer: a long one is for slow machines."""

ANNOUNCEMENT_SECONDS: Final = 1.0
"""How long it may take to say so: waiting for longer would make of the word what it is to excuse."""

NEW_LEADER_SECONDS: Final = 2.0
RETURNS_PER_SECOND: Final = 50
"""After a change of leader nodes have so much longer, and the time that the new one needs to open all sessions: so many
in a second, at the least. It cannot tell who is dead from who stands in line."""

OUTAGE_RETURN_SECONDS: Final = 60.0
"""How long nodes may take that had no manager to hear, from when they have one.

The manager's machine may have come back with another network card. A node's kernel goes on sending to the old one for
up to 45 s after it last answered, then for 5 s more, then asks it three times, a second apart, and only then asks
everybody (arp(7): `base_reachable_time`, `delay_first_probe_time`, `ucast_solicit`). An attempt to connect and a pause
may be under way by then."""

IN_LINE_SECONDS: Final = 2.0
"""How often a node is told that it stands in line, when many open their sessions."""

RELEASE_SECONDS: Final = 2.0
"""How long a task that is to stop waits at most for other nodes to say that they send it no new connections. Docker
always waits so long."""


# -- how an agent tries


def answer_seconds(period: float, unanswered: int) -> float:
    """Return how long a heartbeat may stay unanswered before another connection is tried.

    TCP alone, sending again at doubling intervals, would be heard only seconds after a blip is over. But heartbeats
    that stay unanswered (`unanswered` before this one) on one connection after the other mean that it is not the line
    but the leader that is slow. New connections and sessions would only make it slower.
    """
    most = max(2.5, 0.4 * period)
    return min(_prompt_seconds(period) * (1 + unanswered), most)


def is_prompt(seconds: float, period: float) -> bool:
    """Whether an answer that took so long speaks for the line and for the leader."""
    return seconds < _prompt_seconds(period) / 2


def _prompt_seconds(period: float) -> float:
    return min(max(1.0, 2 * period), max(2.5, 0.4 * period))


def pauses(period: float) -> Backoff:
    """Return the pauses between attempts to open a session.

    The leader of a small cluster bears little more silence than a blip lasts, so its agents try in quick succession. A
    large one's period is longer, and so are the pauses: a new leader is not run over by all agents at once.
    """
    return Backoff(first_seconds=0.1, cap_seconds=max(0.4, min(period, 2.0)))


REFUSED_PAUSES: Final = Backoff(first_seconds=0.5, cap_seconds=600.0)
"""Between attempts of a node that the managers refuse, because it was removed."""

DUPLICATE_PAUSES: Final = Backoff(first_seconds=5.0, cap_seconds=10.0)
"""Between attempts of a machine that runs a copy of another node's disk. They tell the leader that it still exists."""

CONNECT_SECONDS: Final = 0.2
"""How long the first attempt to connect may take, until the manager has greeted."""

HANDSHAKE_SECONDS: Final = 0.1
"""What an attempt takes that succeeds, and the opening of a session after it."""

UNANSWERED_CONNECT_SECONDS: Final = 1.0
CONNECT_SECONDS_MAX: Final = 2.0


def connect_seconds(last: float, *, silent_for: float, period: float | None) -> float:
    """Return how long the next attempt may take when nothing has answered for so long, the last time for `last`.

    What is lost on a line that was cut for a moment is better asked anew, or of another manager. When the blip is over,
    and where the leader is more patient, there is time for far lines and for busy machines as well: also this one may
    have had no time to notice that it was answered. `period` is None as long as the cluster's is not known.
    """
    if period is None:
        longest = CONNECT_SECONDS_MAX
    else:
        longest = CONNECT_SECONDS + max(0.0, period / 2 - BLIP_SECONDS)
        if silent_for >= BLIP_SECONDS:
            longest = max(longest, UNANSWERED_CONNECT_SECONDS)
    return min(4 * last, longest, CONNECT_SECONDS_MAX)


def greeting_seconds(last: float, period: float | None) -> float:
    """Return how long the next attempt may take when a manager took a connection up but did not come to greet.

    It is busy, and thousands of nodes would keep its processors busy with greetings in vain. In a small cluster it is
    more likely gone: then waiting costs the node its place. `period` is None as long as the cluster's is not known.
    """
    return min(4 * last, 20.0 if period is None else min(max(2.0, period), 20.0))


def opening_seconds(attempts_in_vain: int, period: float | None) -> float:
    """Return how long a manager may take to open a session, or to say that the node stands in line.

    The leader of a large cluster whose agents all come back opens so many a second, and to ask anew only loses one's
    place. `period` is None as long as the cluster's is not known.
    """
    most = 40.0 if period is None else min(max(1.5 * IN_LINE_SECONDS, 2 * period), 40.0)
    return min(5.0 * 2.0 ** min(attempts_in_vain, 8), most)


def reopening_seconds(period: float) -> float:
    """Return how long a manager whose session has ended may take to open the next one before another is asked.

    It may be cut off from the leader, and the leader bears little silence. In a large cluster, whose leader bears more,
    all agents open their sessions again at once.
    """
    return max(1.0, period)


LINE_SILENT_SECONDS: Final = 5 * IN_LINE_SECONDS
"""How long a manager that has said that the node stands in line may be silent after that."""
