"""The encoding cache never returns a stale encoding."""

import pytest
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.manager.api import encoding_cache
from pyswarm.manager.api.batched_encoding import encode_in_batches
from pyswarm.manager.api.encoding_cache import EncodingCache
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2


@pytest.fixture
def cache():
    return EncodingCache(pb.ListNodesResponse, "nodes", types_pb2.Node)


def response_with(*nodes, version=0):
    return pb.ListNodesResponse(version=version, nodes=[to_message(node, types_pb2.Node) for node in nodes])


def test_an_object_is_encoded_once_until_it_changes(cache):
    node = a_node("n1")
    assert cache.of(node) is cache.of(node)
    down = replace(node, status=replace(node.status, state=NodeState.DOWN))
    assert pb.ListNodesResponse.FromString(cache.of(down)) == response_with(down)
    assert pb.ListNodesResponse.FromString(cache.of(node)) == response_with(node)


async def test_cached_elements_form_one_response(cache):
    nodes = [a_node(f"n{n}") for n in range(250)]
    encoded = await encode_in_batches(pb.ListNodesResponse(version=7), map(cache.of, nodes))
    assert pb.ListNodesResponse.FromString(encoded) == response_with(*nodes, version=7)


def test_the_cache_is_bounded(cache, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(encoding_cache, "CACHED_OBJECTS_MAX", 2)
    nodes = [a_node(f"n{n}") for n in range(3)]
    first = cache.of(nodes[0])
    for node in nodes[1:]:
        cache.of(node)
    assert cache.of(nodes[2]) is cache.of(nodes[2])
    assert cache.of(nodes[0]) is not first
    assert cache.of(nodes[0]) == first


def test_removed_objects_are_not_retained(cache):
    stays, goes = a_node("n1"), a_node("n2")
    encodings = cache.of(stays), cache.of(goes)
    cache.forget_removed(Snapshot.of(stays), type(stays))
    assert cache.of(stays) is encodings[0]
    assert cache.of(goes) is not encodings[1]
