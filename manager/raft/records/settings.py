"""Raft settings: timeouts, size limits, and the source of TLS credentials.

Values only. The defaults suit a LAN; `RaftSettings` rejects timeouts that would make elections impossible. Read by
engine.py and its parts.
"""

import ssl
from typing import Protocol

from msgspec import Struct

from pyswarm.manager.raft.records.rules import ALL_RULES, Rules
from pyswarm.proto.errors import InvalidArgument


class TlsProvider(Protocol):
    """Called for each new connection, so that a renewed certificate takes effect without a restart."""

    def __call__(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        """Return (server, client) contexts: TLS 1.3 only, both certificates required, host names not checked."""


class RaftSettings(Struct, frozen=True, kw_only=True):
    """Times are in seconds and sizes in bytes. Raises InvalidArgument if the timeouts are inconsistent."""

    heartbeat_seconds: float = 0.1
    election_seconds: tuple[float, float] = (0.4, 0.8)
    """The range of the randomized election timeout."""

    quorum_lost_seconds: float = 1.5
    """A leader that heard no majority for this long stops leading."""

    snapshot_entries: int = 10_000
    snapshot_bytes: int = 64 * 1024 * 1024
    """A snapshot is written when the journal has grown by either amount since the last snapshot."""

    snapshot_tail_entries: int = 1_000
    snapshot_tail_bytes: int = 64 * 1024 * 1024
    """Limits on the compacted entries that are retained, so that a slow follower does not need a snapshot."""

    payload_bytes_max: int = 1_572_864
    """Largest single proposal."""

    entry_bytes_max: int = 1_048_576
    entry_proposals_max: int = 512
    """One journal entry carries all queued proposals, up to either limit. A larger proposal is sent alone."""

    proposals_max: int = 4096
    """Proposals that may be queued; further ones are rejected as unavailable."""

    segment_bytes: int = 16 * 1024 * 1024
    """A journal segment that reached this size is followed by a new one."""

    rules: Rules = ALL_RULES
    """The enabled rules: all, except in a test of what happens without one."""

    def __post_init__(self) -> None:
        low, high = self.election_seconds
        if not 0 < self.heartbeat_seconds * 3 < low < high:
            raise InvalidArgument(
                f"heartbeat {self.heartbeat_seconds} s and election timeouts {low}-{high} s do not fit",
                remedy="The shorter election timeout must be more than three heartbeats and less than the longer one.",
            )
        if self.quorum_lost_seconds < high:
            raise InvalidArgument(
                f"a leader would step down after {self.quorum_lost_seconds} s, before the election timeout ({high} s)",
                remedy="Set quorum_lost_seconds to at least the longer election timeout.",
            )
