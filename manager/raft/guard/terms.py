"""Sender and term checks, applied to every message before anything else (section 5.1 of the Raft paper).

The core does not respond to messages of an older term, and ignores the term of a reply. A deposed leader would
therefore continue for `quorum_lost_seconds`, and a reply from an earlier term would count in the current one.
"""

from pyswarm.manager.raft.guard.context import GuardContext
from pyswarm.manager.raft.guard.core import RaftNode
from pyswarm.manager.raft.records.codec import (
    Append,
    AppendReply,
    Heartbeat,
    Message,
    PreVoteRequest,
    SnapshotChunk,
    TermNotice,
    VoteRequest,
)

ACCEPTED_FROM_NON_MEMBERS = Append | Heartbeat | SnapshotChunk | VoteRequest | PreVoteRequest
"""Messages accepted from unknown members. A lagging member does not know who has joined, so it must follow, and may
vote for, a member that it does not know. All other messages from non-members are replies, and are ignored.
"""


def accepts_sender(context: GuardContext, raft_id: str, message: Message) -> bool:
    """Rules `members_only` and `refuse_removed`: whether this message from `raft_id` is considered at all."""
    if context.knows(raft_id):
        return True
    if context.host.was_removed(raft_id):
        return False
    return isinstance(message, ACCEPTED_FROM_NON_MEMBERS) or not context.rules.members_only


def is_outdated(context: GuardContext, message: Message) -> bool:
    """Rule `match_reply_terms` (S4): whether a message is from an older term, in which case its content is ignored."""
    is_exempt = isinstance(message, AppendReply) and not context.rules.match_reply_terms
    return message.term < context.term and not is_exempt


def answer_old_term(context: GuardContext, node: RaftNode, message: Message) -> None:
    """Rule `answer_old_terms`: send the current term to a leader or candidate of an older one."""
    if context.rules.answer_old_terms and isinstance(message, ACCEPTED_FROM_NON_MEMBERS):
        context.post(node.id, TermNotice(context.term))


def adopt(context: GuardContext, node: RaftNode, term: int) -> None:
    """Rule `adopt_newer_terms`: make the core a follower in `term`, with a vote request that it cannot grant."""
    if context.rules.adopt_newer_terms:
        ungrantable_request = {"type": "request_vote", "term": term, "last_log_index": 0, "last_log_term": -1}
        context.deliver(node, ungrantable_request)
