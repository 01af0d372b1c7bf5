"""The node message cache never returns a stale message."""

import pytest
from lib.builders import a_node
from msgspec.structs import replace

from pyswarm.manager.api import encoding_cache
from pyswarm.manager.api.encoding_cache import NodeMessageCache
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import types_pb2


def test_a_node_is_put_into_a_message_once_until_it_changes():
    kept, node = NodeMessageCache(), a_node("n1")
    assert kept.of(node) is kept.of(node)
    down = replace(node, status=replace(node.status, state=NodeState.DOWN))
    assert kept.of(down) == to_message(down, types_pb2.Node)
    assert kept.of(node) == to_message(node, types_pb2.Node)


def test_the_cache_is_bounded(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(encoding_cache, "CACHED_NODES_MAX", 2)
    kept, nodes = NodeMessageCache(), [a_node(f"n{n}") for n in range(3)]
    first = kept.of(nodes[0])
    for node in nodes[1:]:
        kept.of(node)
    assert kept.of(nodes[2]) is kept.of(nodes[2])
    assert kept.of(nodes[0]) is not first
    assert kept.of(nodes[0]) == first
