"""Large responses are encoded in batches, yielding to the event loop in between."""

import asyncio
from collections.abc import Iterator

import pytest

from pyswarm.manager.api import batched_encoding
from pyswarm.manager.api.batched_encoding import BATCH_SIZE, TIME_SLICE_SECONDS, encode_in_batches
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

TASKS = 10 * BATCH_SIZE + 1


@pytest.mark.parametrize(("done_in_time", "at_once"), [(1, 100), (250, 300)], ids=["dear objects", "cheap ones"])
async def test_batched_encoding_yields_and_matches_encoding_in_one_call(
    done_in_time: int, at_once: int, monkeypatch: pytest.MonkeyPatch
):
    made, in_a_turn = 0, [0]
    monkeypatch.setattr(batched_encoding, "thread_time", lambda: made / done_in_time * TIME_SLICE_SECONDS)

    def tasks() -> Iterator[types_pb2.Task]:
        nonlocal made
        for number in range(TASKS):
            made += 1
            yield types_pb2.Task(id=f"t{number}")

    async def others() -> None:
        while True:
            in_a_turn.append(made - sum(in_a_turn))
            await asyncio.sleep(0)

    waiting = asyncio.create_task(others())
    nodes = [types_pb2.Node(id="n1")]
    encoded = await encode_in_batches(pb.ListTasksResponse(version=7), tasks=tasks(), nodes=nodes)
    waiting.cancel()
    assert pb.ListTasksResponse.FromString(encoded) == pb.ListTasksResponse(version=7, tasks=tasks(), nodes=nodes)
    assert max(in_a_turn) == at_once
