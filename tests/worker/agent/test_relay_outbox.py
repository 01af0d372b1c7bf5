"""The outbox of a relayed stream combines waiting data, keeps the order, and blocks its writer when full."""

import asyncio

from pyswarm.common.rpc.relay import CHUNK_BYTES, end_message, error_in, is_end
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.worker.agent.relay.outbox import Outbox


async def test_only_neighbouring_data_of_one_output_is_combined() -> None:
    outbox = Outbox()
    for field, data in (("stdout", b"a"), ("stdout", b"b"), ("stderr", b"c"), ("stdout", b"d")):
        await outbox.put_data(field, data)
    outbox.close(last=end_message())
    assert [message async for message in outbox.messages()] == [
        pb.RelayOutput(output={"stdout": b"ab"}),
        pb.RelayOutput(output={"stderr": b"c"}),
        pb.RelayOutput(output={"stdout": b"d"}),
        end_message(),
    ]


async def test_a_writer_waits_until_a_full_chunk_was_taken() -> None:
    outbox = Outbox()
    writing = asyncio.create_task(outbox.put_data("data", bytes(CHUNK_BYTES + 1)))
    await asyncio.sleep(0)
    assert not writing.done()
    messages = outbox.messages()
    assert len((await anext(messages)).data) == CHUNK_BYTES
    await writing
    outbox.close()
    assert [message.data async for message in messages] == [b"\0"]


def test_the_end_is_recognized_without_decoding_and_keeps_its_error() -> None:
    end = end_message(NotFound("gone", remedy="Look elsewhere."))
    assert is_end(end.SerializeToString())
    assert not is_end(pb.RelayOutput(data=end.SerializeToString()).SerializeToString())
    error = error_in(end.end)
    assert (type(error), str(error)) == (NotFound, "gone\nLook elsewhere.")
    assert error_in(end_message().end) is None
