"""Sender and term checks, applied to every message before anything else (section 5.1 of the Raft paper).

The core does not respond to messages of an older term, and ignores the term of a reply. A deposed leader would
therefore continue for `quorum_lost_seconds`, and a reply from an earlier term would count in the current one.
"""

from pyswarm.manager.raft.guard.core import RaftNode
from pyswarm.manager.raft.guard.exchange import Exchange
from pyswarm.manager.raft.records.codec import (
    Append,
    AppendReply,
    Heartbeat,
    Message,
    PreVoteRequest,
    SnapshotPiece,
    TermNotice,
    VoteRequest,
)

FROM_STRANGERS = Append | Heartbeat | SnapshotPiece | VoteRequest | PreVoteRequest
"""Messages accepted from unknown members. A lagging member does not know who has joined, so it must follow, and may
vote for, a member that it does not know. All other messages from non-members are replies, and are ignored.
"""


def counts_sender(exchange: Exchange, raft_id: str, message: Message) -> bool:
    """Rules `members_only` and `refuse_removed`: whether this message from `raft_id` is considered at all."""
    if exchange.knows(raft_id):
        return True
    if exchange.host.was_removed(raft_id):
        return False
    return isinstance(message, FROM_STRANGERS) or not exchange.rules.members_only


def is_outdated(exchange: Exchange, message: Message) -> bool:
    """Rule `match_reply_terms` (S4): a message of an older term, of which only the term matters."""
    is_excused = isinstance(message, AppendReply) and not exchange.rules.match_reply_terms
    return message.term < exchange.term and not is_excused


def answer_old_term(exchange: Exchange, node: RaftNode, message: Message) -> None:
    """Rule `answer_old_terms`: send the current term to a leader or candidate of an older one."""
    if exchange.rules.answer_old_terms and isinstance(message, FROM_STRANGERS):
        exchange.post(node.id, TermNotice(exchange.term))


def adopt(exchange: Exchange, node: RaftNode, term: int) -> None:
    """Rule `adopt_newer_terms`: make the core enter `term` as a follower, by a candidacy it cannot vote for."""
    if exchange.rules.adopt_newer_terms:
        impossible = {"type": "request_vote", "term": term, "last_log_index": 0, "last_log_term": -1}
        exchange.deliver(node, impossible)
