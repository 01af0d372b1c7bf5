"""Ask nodes which host paths they have, for the Needs service (needs.py).

Queries a few nodes first, and stops once one has all the paths. The log broker's streams carry the queries. The result
for a disconnected or slow node stays unknown.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress

from pyswarm.common.entropy import Entropy
from pyswarm.manager.api.explain.host_paths import NODES_QUERIED_MAX, Answers, PathCheck, paths_by_node
from pyswarm.proto.v1 import needs_pb2 as pb

ROUNDS = (3, 20, NODES_QUERIED_MAX)
"""How many of a service's nodes have been queried after each round."""
ROUND_SECONDS = 1.0
"""How long a round waits for answers. Later answers still count."""


class _PathQuery:
    """One client's query: the nodes that have not answered yet, and the answers so far."""

    def __init__(self) -> None:
        self.awaited: set[str] = set()
        self.answers: dict[str, frozenset[str]] = {}
        self.results: dict[str, pb.PathQueryResult] = {}
        self.has_update = asyncio.Event()


class PathQueries:
    """Asks nodes which host paths they have. `send` sends a query, and returns whether an answer can be expected."""

    def __init__(self, send: Callable[[str, pb.PathQuery], bool], entropy: Entropy) -> None:
        self._send = send
        self._entropy = entropy
        self._pending: dict[str, _PathQuery] = {}

    async def query(self, checks: Sequence[PathCheck]) -> Answers:
        """Query the nodes and return the answers that arrive in time."""
        query_id, pending_paths = self._entropy.new_id(), paths_by_node(checks)
        query = self._pending[query_id] = _PathQuery()
        try:
            for node_limit in ROUNDS:
                checks = [check for check in checks if not check.is_met(query.answers)]
                new_nodes = {node.id for check in checks for node in check.nodes[:node_limit]} & pending_paths.keys()
                for node_id in sorted(new_nodes):
                    if self._send(node_id, pb.PathQuery(id=query_id, paths=sorted(pending_paths.pop(node_id)))):
                        query.awaited.add(node_id)
                if new_nodes:
                    await _wait_for_answers(query, checks)
        finally:
            del self._pending[query_id]
        return query.answers

    async def survey(self, paths_of: Mapping[str, Collection[str]]) -> Mapping[str, pb.PathQueryResult]:
        """Ask all these nodes, by id, which of their paths are missing or empty. Return the timely answers."""
        query_id = self._entropy.new_id()
        query = self._pending[query_id] = _PathQuery()
        try:
            for node_id, paths in paths_of.items():
                if self._send(node_id, pb.PathQuery(id=query_id, paths=sorted(paths), with_content=True)):
                    query.awaited.add(node_id)
            with suppress(TimeoutError):
                async with asyncio.timeout(ROUND_SECONDS * len(ROUNDS)):
                    while query.awaited:
                        query.has_update.clear()
                        await query.has_update.wait()
        finally:
            del self._pending[query_id]
        return query.results

    def record_answer(self, node_id: str, answer: pb.PathQueryResult) -> None:
        """Record a node's answer. Late and unsolicited answers are dropped."""
        query = self._pending.get(answer.question_id)
        if query is not None and node_id in query.awaited:
            query.awaited.remove(node_id)
            query.answers[node_id] = frozenset(answer.missing)
            query.results[node_id] = answer
            query.has_update.set()


async def _wait_for_answers(query: _PathQuery, checks: Sequence[PathCheck]) -> None:
    """Wait at most one round, until every queried node has answered or each service has a suitable node."""
    unmet = list(checks)
    with suppress(TimeoutError):
        async with asyncio.timeout(ROUND_SECONDS):
            while query.awaited and unmet:
                if unmet[-1].is_met(query.answers):
                    unmet.pop()
                    continue
                query.has_update.clear()
                await query.has_update.wait()
