"""Election message handling: pre-vote, votes and TimeoutNow. Timers and vote counting are in elections.py.

Unguarded, the core campaigns whenever its timeout expires, and votes for any candidate with a longer log. Here it may
campaign only after winning a pre-vote, and does not see vote requests while there is a working leader.
"""

from typing import Any

from pyswarm.common.entropy import Entropy
from pyswarm.manager.raft.guard.context import GuardContext
from pyswarm.manager.raft.guard.core import RaftNode
from pyswarm.manager.raft.guard.elections import Elections
from pyswarm.manager.raft.records.codec import PreVote, PreVoteRequest, TermNotice, TimeoutNow, Vote, VoteRequest
from pyswarm.manager.raft.records.membership import majority


class ElectionHandler:
    def __init__(self, context: GuardContext, entropy: Entropy) -> None:
        self._context = context
        self._elections = Elections(
            own_id=context.own_id,
            election_seconds=context.settings.election_seconds,
            heartbeat_seconds=context.settings.heartbeat_seconds,
            now=context.now,
            uniform=entropy.uniform,
            rules=context.rules,
        )

    @property
    def election_seconds(self) -> tuple[float, float]:
        return self._elections.election_seconds

    def decay_backoff(self) -> None:
        """Let the election timeout decay. A leader extends its quorum timeout as its followers extend theirs."""
        backoff, context = self._elections.backoff, self._context
        if backoff.factor > 1.0:
            backoff.decay(context.now)
            context.core.extend_quorum_timeout(self._elections.growth_seconds)

    def leader_heard(self, term: int) -> None:
        self._elections.leader_heard(term, self._context.now)
        self._context.may_campaign = False

    def link_lost(self, raft_id: str) -> None:
        leader = self._context.core.known_leader
        if leader is not None and leader.id == raft_id:
            self._elections.leader_disconnected(self._context.now)

    def yield_elections(self, should_yield: bool) -> None:
        self._elections.should_yield = should_yield

    def discount_stall(self, seconds: float) -> None:
        self._elections.discount_stall(seconds, self._context.now)

    def knows_leader(self, now: float) -> bool:
        return self._elections.knows_leader(now)

    def probe_silent_leader(self) -> None:
        """Tell a stalled leader from an unreachable one: send it data, and see whether its kernel acknowledges it.

        The probe is a notice of the current term, which a leader of any version ignores.
        """
        context = self._context
        if not self._elections.should_probe(context.now) or (leader := context.core.known_leader) is None:
            return
        self._elections.leader_acknowledged(context.now - context.network.seconds_since_ack(leader.id))
        context.post(leader.id, TermNotice(context.term))

    # -- campaigning

    def pre_campaign_if_due(self) -> None:
        """Rule `pre_vote`: start a pre-vote once the election timeout has expired."""
        context = self._context
        if not context.nodes or not self._elections.is_due(context.now) or not context.host.is_voter():
            return
        if not context.rules.pre_vote:
            self._elections.reset_timer(context.now)
            self._campaign()
            return
        term = context.term + 1
        context.may_campaign = False
        self._elections.begin_pre_vote(term, context.now)
        request = PreVoteRequest(term, context.journal.last_index, context.journal.last_term)
        for raft_id in context.nodes:
            context.post(raft_id, request)

    def on_pre_vote(self, node: RaftNode, response: PreVote) -> None:
        needed = majority(len(self._context.nodes) + 1)
        if response.is_granted and self._elections.record_pre_vote(node.id, response.term, needed=needed):
            self._campaign()

    def _campaign(self) -> None:
        """Let the core campaign. Its timeout has normally expired, and it only waits for a connected peer.

        If the leader's stream has just ended, that timeout is still running, so the core is sent `timeout_now`.
        """
        leader = self._context.core.known_leader
        if leader is not None and self._elections.suspects_leader:
            self._context.deliver(leader, {"type": "timeout_now", "term": self._context.term})
        self._context.may_campaign = True
        self._context.mark_linked_connected()

    def send_timeout_now(self, node: RaftNode, term: int) -> None:
        """Transfer leadership to `node`."""
        self._elections.transfer_started(self._context.now)
        self._context.post(node.id, TimeoutNow(term))

    def on_timeout_now(self, node: RaftNode, message: TimeoutNow) -> None:
        """Accept a leadership transfer, but only from the current leader."""
        leader = self._context.core.known_leader
        if leader is None or leader != node or not self._context.host.is_voter():
            return
        self._elections.transfer_term = message.term + 1
        self._elections.transfer_announced(self._context.now)
        self._context.deliver(node, {"type": "timeout_now", "term": message.term})
        self._campaign()

    def send_request(self, node: RaftNode, message: dict[str, Any]) -> None:
        """Send the core's vote request to `node`. A candidate votes for itself, so the request waits for the disk."""
        self._context.mark_all_disconnected()
        term = message["term"]
        self._elections.take_part(term, self._context.now)
        self._elections.begin_campaign(term)
        is_transfer = term == self._elections.transfer_term
        request = VoteRequest(term, message["last_log_index"], message["last_log_term"], is_transfer)
        self._context.post_when_durable(node.id, request)

    def on_vote(self, node: RaftNode, vote: Vote) -> None:
        """Rule `count_votes_once` (S3)."""
        if self._elections.record_vote(node.id, vote.term):
            self._context.deliver(node, {"type": "response_vote", "term": vote.term})

    # -- voting

    def on_pre_vote_request(self, node: RaftNode, request: PreVoteRequest) -> None:
        context = self._context
        if request.term <= context.term:
            context.post(node.id, TermNotice(context.term))
            return
        if node == context.core.known_leader:
            self._elections.leader_resigned()
        local_log = (context.journal.last_term, context.journal.last_index)
        candidate_log = (request.last_term, request.last_index)
        is_rival = candidate_log == local_log and self._elections.wins_tie(node.id, request.term, context.now)
        is_granted = candidate_log >= local_log and not is_rival and not self._has_working_leader()
        if is_granted:
            self._elections.granted_pre_vote(context.now)
        context.post(node.id, PreVote(request.term, is_granted))

    def on_vote_request(self, node: RaftNode, request: VoteRequest) -> None:
        """Rule `sticky_leader`: while there is a working leader, vote only in a leadership transfer."""
        if self._has_working_leader() and not request.is_transfer:
            return
        if request.is_transfer:
            self._elections.transfer_seen(request.term)
        candidacy = {
            "type": "request_vote",
            "term": request.term,
            "last_log_index": request.last_index,
            "last_log_term": request.last_term,
        }
        self._context.deliver(node, candidacy)

    def send_vote(self, node: RaftNode, term: int) -> None:
        self._elections.take_part(term, self._context.now)
        self._elections.reset_timer(self._context.now)
        self._context.post_when_durable(node.id, Vote(term))

    def _has_working_leader(self) -> bool:
        context = self._context
        if not context.rules.sticky_leader:
            return False
        if context.core.is_leader:
            low, _ = self.election_seconds
            return len(context.heard_within(low)) >= majority(len(context.nodes) + 1)
        return self._elections.is_sticky(context.now)
