"""Replaying the event history yields to the event loop, and reports correct timestamps."""

import asyncio

from lib.specs.builders import FakeClock, a_node

from pyswarm.manager.api.control.events import stream_events
from pyswarm.manager.store.apply import Entry, encode_entry
from pyswarm.manager.store.changes import Create, Delete
from pyswarm.manager.store.store import Store
from pyswarm.proto.v1 import control_pb2 as pb

COMMITS = 50


async def test_replaying_history_yields_between_commits():
    store, clock = Store(), FakeClock()
    for index in range(1, COMMITS + 1):
        store.apply(index, encode_entry(Entry("c", index, index, (Create(a_node(f"n{index}", version=0)),))))
    turns = 0

    async def others() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    waiting = asyncio.create_task(others())
    events = [
        event async for event in stream_events(store, pb.EventsRequest(until=clock.now(), kinds=["secret"]), clock)
    ]
    waiting.cancel()
    assert len(events) == 1
    assert turns >= COMMITS


async def test_a_removal_has_its_apply_time_and_not_the_previous_events_timestamp():
    clock = FakeClock()
    store = Store(clock=clock)
    store.apply(1, encode_entry(Entry("c", 1, 1, (Create(a_node("n1", version=0)),))))
    clock.advance(90)
    store.apply(2, encode_entry(Entry("c", 2, 2, (Delete("node", "n1"),))))
    request = pb.EventsRequest(since=clock.now() - 1, until=clock.now())
    _, *events = [event async for event in stream_events(store, request, clock)]
    assert [(event.action, event.at) for event in events] == [("remove", clock.now())]
