"""Streams that the manager opens for itself."""

from contextlib import nullcontext

import pytest
from lib.util.entropy import SeededEntropy

from pyswarm.common.rpc.identity import Caller, is_in_call, set_caller
from pyswarm.manager.api.relay.servicer import _check_forwarded
from pyswarm.manager.api.relay.streams import StreamTable
from pyswarm.proto.errors import PermissionDenied, SwarmError
from pyswarm.proto.v1.relay_pb2 import RelayedTask, RelayRequest


async def test_a_loop_of_the_leader_opens_a_stream_without_a_caller() -> None:
    """The notification loop asks the proxies for their counters."""
    assert not is_in_call()
    streams = StreamTable(SeededEntropy(0))
    with streams.opened(RelayRequest()) as stream:
        stream.check_client()
        assert len(streams) == 1
    assert len(streams) == 0


async def test_only_the_invited_node_claims_an_open_stream_and_each_direction_once() -> None:
    streams = StreamTable(SeededEntropy(0))

    async def is_claimed(node_id: str, stream_id: str, direction: str) -> bool:
        set_caller(Caller(node_id))
        try:
            return await streams.claim(stream_id, direction) is not None
        except SwarmError:
            return False

    with streams.opened(RelayRequest()) as stream, streams.opened(RelayRequest()) as closed:
        for each in (stream, closed):
            each.assign(RelayedTask(node_id="n1"))
        closed.close()
        for node_id, stream_id in (("n2", stream.id), ("n1", "unknown"), ("n1", closed.id)):
            assert not await is_claimed(node_id, stream_id, "input")
        assert [await is_claimed("n1", stream.id, "input") for _ in range(2)] == [True, False]
        assert not stream.is_answered.is_set()
        assert await is_claimed("n1", stream.id, "output")
        assert stream.is_answered.is_set()


@pytest.mark.parametrize(
    ("operation", "node_id", "is_closed", "is_allowed"),
    [
        ("build", "n1", False, True),
        ("build", "n2", False, False),
        ("build", "n1", True, False),
        ("exec", "n1", False, False),
    ],
)
async def test_only_the_node_of_an_open_build_may_ask_for_its_images(operation, node_id, is_closed, is_allowed) -> None:
    streams = StreamTable(SeededEntropy(0))
    with streams.opened(RelayRequest(**{operation: {}})) as stream:
        stream.assign(RelayedTask(node_id="n1"))
        if is_closed:
            stream.close()
        set_caller(Caller(node_id))
        with nullcontext() if is_allowed else pytest.raises(SwarmError):
            assert streams.image_stream(stream.id) is stream


async def test_images_are_stored_only_through_the_relaying_manager() -> None:
    set_caller(Caller("n1", via_node_id="m1"))
    _check_forwarded()
    set_caller(Caller("n1"))
    with pytest.raises(PermissionDenied):
        _check_forwarded()
