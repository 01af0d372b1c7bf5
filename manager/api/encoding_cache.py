"""Cache of encoded node messages: there are thousands of nodes, and they seldom change."""

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1 import types_pb2

CACHED_NODES_MAX = 10_000


class NodeMessageCache:
    """Used on one event loop. Callers must not modify the returned messages."""

    def __init__(self) -> None:
        self._cache: dict[str, tuple[Node, types_pb2.Node]] = {}

    def of(self, node: Node) -> types_pb2.Node:
        """Return the node's message, encoding it again unless `node` is the same object as last time."""
        cached = self._cache.get(node.id)
        if cached is not None and cached[0] is node:
            return cached[1]
        message = to_message(node, types_pb2.Node)
        if len(self._cache) >= CACHED_NODES_MAX and node.id not in self._cache:
            del self._cache[next(iter(self._cache))]
        self._cache[node.id] = (node, message)
        return message
