"""The Raft rules that the guard adds to PySyncObj, each with a switch so that a test can prove that it is needed.

PySyncObj 0.3.17 violates the Raft paper in known ways, and every fix that is a runtime decision is named here. All are
always enabled: `RaftEngine.open` rejects anything else. Only simulations and scripts disable one, and expect the member
to lose writes, stall or be disrupted. Values only; read by the modules named below.

These fixes are structural and have no switch (listed with the test that covers them):

    S6, S9   segments and snapshots on disk, pwrite and fallocate instead of mmap   test_wal.py, test_journal.py
    S7       no entry is larger than the core's batch, so it never splits one       test_core_pinned.py
    S8       one replicated call; an exception in it stops the member               test_group.py
    S10      nothing is pickled: messages and commands are msgpack                  test_core_pinned.py
    -        a stored commit index beyond the log is ignored                        test_journal.py
    -        one entry carries all queued proposals; no fork; no polling            test_core_pinned.py
"""

from msgspec import Struct


class Rules(Struct, frozen=True, kw_only=True):
    """True enables the fix. The labels S1 to S17 refer to the defects listed in docs/contributing/consensus.md."""

    # -- entries (follower.py, appends.py, progress.py)

    bound_commit: bool = True
    """S1: a follower commits only entries that the message has shown to match the leader's."""

    keep_matching_tail: bool = True
    """S2: an append is reduced to what is new; the log is cut only where an entry differs."""

    match_reply_terms: bool = True
    """S4: an acknowledgement of an earlier leadership does not count."""

    limit_in_flight: bool = True
    """S16: the appends in flight to one follower are limited."""

    ignore_late_rewinds: bool = True
    """S17: a rejection from before the leader's last rewind does not cause another one."""

    rewind_to_committed: bool = True
    """S17: a follower with a conflicting log rewinds to its commit index, not by one entry at a time."""

    never_rewind_match: bool = True
    """A follower is never rewound below its match index: one that lost acknowledged entries is not trusted again."""

    # -- elections and terms (election_handler.py, elections.py, terms.py)

    count_votes_once: bool = True
    """S3: a vote counts once per voter and candidacy."""

    members_only: bool = True
    """Replies and votes from non-members do not count."""

    refuse_removed: bool = True
    """A removed member's messages are ignored, and its raft id can never be added again."""

    answer_old_terms: bool = True
    """A request from an older term gets the current term in reply."""

    adopt_newer_terms: bool = True
    """A newer term in any answer makes a leader or candidate step down."""

    check_quorum: bool = True
    """A leader that hears no majority for `quorum_lost_seconds` stops leading."""

    pre_vote: bool = True
    """A member campaigns only after a majority has agreed to vote for it."""

    sticky_leader: bool = True
    """A member that hears a leader does not help to depose it, except in a leadership transfer."""

    # -- the disk (gate.py, leader.py)

    wait_for_disk: bool = True
    """S14: votes, acknowledgements and vote requests are sent only once the state behind them is durable."""

    count_own_copy_when_durable: bool = True
    """S14: the leader counts its own copy of an entry only when that is durable."""

    # -- snapshots (follower.py, install.py)

    restore_before_answer: bool = True
    """S11: a received snapshot is acknowledged when it is restored and durable, not before."""

    check_chunk_order: bool = True
    """S15: snapshot chunks are accepted only in order, within one stream."""

    # -- members, proposals, reads (conf_changes.py, state.py, proposals.py, reads.py)

    one_change_at_a_time: bool = True
    """S5: no change of members while an earlier one is not committed."""

    members_from_log: bool = True
    """S12: after a restart, changes of members in the log take effect, committed or not."""

    unknown_when_deposed: bool = True
    """S13: a proposal in flight when leadership is lost is reported as unknown, not as rejected."""

    confirm_reads: bool = True
    """A read waits until a majority has confirmed that this member still leads."""

    ready_before_reads: bool = True
    """A new leader answers reads only after an entry of its own term is committed and applied."""


ALL_RULES = Rules()


def disabled_rules(rules: Rules) -> tuple[str, ...]:
    return tuple(name for name in rules.__struct_fields__ if not getattr(rules, name))
