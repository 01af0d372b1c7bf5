"""Streams that the manager opens for itself."""

from lib.util.entropy import SeededEntropy

from pyswarm.common.rpc.identity import is_in_call
from pyswarm.manager.api.relay.streams import StreamTable
from pyswarm.proto.v1.relay_pb2 import RelayRequest


async def test_a_loop_of_the_leader_opens_a_stream_without_a_caller() -> None:
    """The notification loop asks the proxies for their counters."""
    assert not is_in_call()
    streams = StreamTable(SeededEntropy(0))
    with streams.opened(RelayRequest()) as stream:
        stream.check_client()
        assert len(streams) == 1
    assert len(streams) == 0
