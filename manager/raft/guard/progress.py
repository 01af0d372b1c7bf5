"""A leader's replication progress for one follower, during one term.

It adds three things that the core lacks: sequence numbers on appends, so that a late reply cannot rewind later
progress; an in-flight window; and a record of what was sent, because the core resends everything after the last
acknowledgement.
"""

from collections import deque
from dataclasses import dataclass, field

from pyswarm.manager.raft.guard.install import SnapshotSender
from pyswarm.manager.raft.records.codec import Append, AppendReply, Entry
from pyswarm.manager.raft.records.rules import ALL_RULES, Rules

WINDOW_BYTES = 16 * 1024 * 1024
"""Bytes of entries in flight to one follower, beyond which it is paused until it replies."""


WINDOW_APPENDS = 4096
"""Appends in flight to one follower, of any size: the core's heartbeats to a stopped follower are appends too."""

UNANSWERED_SECONDS = 5.0
"""After a full window with no reply for this long, assume that replies were lost (one-way link) and start over."""

COMMIT_UPDATE_SECONDS = 0.005
"""How long a new commit index may wait to be piggybacked on the next entry. Under load there always is one, so each
write costs a follower one message instead of two.
"""

NO_APPEND = Append(0, 0, 0, 0, 0)


@dataclass
class FollowerProgress:
    heard_at: float
    """When the follower last replied, on the monotonic clock."""
    sequence: int = 0
    rewound_at: int = 0
    """Rejections of appends up to this sequence number are stale: the leader has rewound since."""
    sent_to: int = 0
    """The last index sent, assuming that nothing was lost."""
    match: int = 0
    """The follower holds everything up to here, durably."""
    reported: int = 0
    """The part of `match` that has been reported to the core."""
    round: int = 0
    """The last heartbeat round that the follower answered."""
    heartbeat_sent_at: float = 0.0
    rules: Rules = ALL_RULES
    snapshot: SnapshotSender | None = None
    answered_at: float = 0.0
    """When the follower last replied to an append, or when the first of the in-flight appends was sent."""
    in_flight: deque[tuple[int, int]] = field(default_factory=deque)
    in_flight_bytes: int = 0
    sent_at: float = -1.0
    """When the follower was last sent an append."""
    sent_commit: int = 0
    """The newest commit index that the follower was sent."""

    @property
    def can_receive_appends(self) -> bool:
        return self.snapshot is None and not self.is_window_full

    @property
    def is_window_full(self) -> bool:
        is_full = self.in_flight_bytes > WINDOW_BYTES or len(self.in_flight) > WINDOW_APPENDS
        return is_full and self.rules.limit_in_flight

    def is_unanswered(self, now: float) -> bool:
        return self.is_window_full and now - self.answered_at > UNANSWERED_SECONDS

    def needs_commit_update(self, committed: int, now: float) -> bool:
        """Whether it lacks the latest commit index, and no append has been sent to it very recently."""
        return self.sent_commit < committed and now - self.sent_at >= COMMIT_UPDATE_SECONDS

    def next_append(
        self,
        term: int,
        commit: int,
        prev: tuple[int, int],
        entries: tuple[Entry, ...],
        *,
        now: float,
        latest: Append = NO_APPEND,
    ) -> Append:
        """Return the append to send, without the entries that are already in flight.

        `latest` is the leader's last append to any follower. If it has the same content, that object is returned, so
        that it is encoded once for all followers. Sequence numbers only have to increase.
        """
        self.sent_at = now
        self.sent_commit = max(self.sent_commit, commit)
        if entries and entries[0][1] <= self.sent_to:
            skipped = entries[: self.sent_to - entries[0][1] + 1]
            prev = (skipped[-1][1], skipped[-1][2])
            entries = entries[len(skipped) :]
        append = Append(term, latest.sequence, commit, prev[0], prev[1], entries)
        if latest.sequence > self.sequence and append == latest:
            append = latest
        else:
            append = Append(term, max(self.sequence, latest.sequence) + 1, commit, prev[0], prev[1], entries)
        self.sequence = append.sequence
        size = sum(len(entry[0]) for entry in entries)
        if entries:
            self.sent_to = entries[-1][1]
        self.in_flight.append((self.sequence, size))
        self.in_flight_bytes += size
        return append

    def answered(self, reply: AppendReply) -> int | None:
        """Record a reply. For a rejection that is not stale, return the index to resume from."""
        while self.in_flight and self.in_flight[0][0] <= reply.sequence:
            self.in_flight_bytes -= self.in_flight.popleft()[1]
        if reply.is_success:
            self.match = max(self.match, reply.next_index - 1)
            return None
        if self.rules.ignore_late_rewinds and reply.sequence <= self.rewound_at:
            return None
        # Never rewind below the match index: a member that lost acknowledged entries must not be trusted again.
        next_index = max(reply.next_index, self.match + 1) if self.rules.never_rewind_match else reply.next_index
        self.rewound_at = self.sequence
        self.sent_to = next_index - 1
        return next_index

    def link_lost(self) -> None:
        """Assume that in-flight appends were lost."""
        self.in_flight.clear()
        self.in_flight_bytes = 0
        self.sent_to = self.match
        if self.snapshot is not None:
            self.snapshot.link_lost()

    def end_snapshot(self) -> None:
        if self.snapshot is not None:
            self.snapshot.close()
            self.snapshot = None
