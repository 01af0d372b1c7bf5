"""Replaying the event history yields to the event loop, and reports correct timestamps."""

import asyncio
from unittest.mock import patch

import msgspec
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.events import stream_events
from pyswarm.manager.store.apply import Entry, encode_entry
from pyswarm.manager.store.changes import Create, Delete, Plan
from pyswarm.manager.store.formats import PREVIOUS_FORMAT
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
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


async def test_a_removal_without_a_time_has_its_apply_time_and_not_the_previous_events_timestamp():
    clock = FakeClock()
    store = Store(clock=clock)
    store.apply(1, encode_entry(Entry("c", 1, 1, (Create(a_node("n1", version=0)),))))
    clock.advance(90)
    store.apply(2, encode_entry(Entry("c", 2, 2, (Delete("node", "n1"),))))
    request = pb.EventsRequest(since=clock.now() - 1, until=clock.now())
    _, *events = [event async for event in stream_events(store, request, clock)]
    assert [(event.action, event.at) for event in events] == [("remove", clock.now())]


async def test_a_removal_keeps_its_time_when_the_journal_is_replayed_after_a_restart():
    clock, store = FakeClock(), Store()
    journal: list[bytes] = []
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=clock, entropy=SYSTEM_ENTROPY)
    with patch.object(store, "apply", side_effect=lambda *entry: journal.append(entry) or Store.apply(store, *entry)):
        await writer.write((Create(a_cluster(version=0)), Create(a_node("n1", version=0))))
        clock.advance(90)
        await writer.write((Delete("node", "n1"),))
    removed_at = clock.now()

    clock.advance(3600)
    restarted = Store(clock=clock)
    for entry in journal:
        restarted.apply(*entry)

    async def replay(since: float) -> list[tuple[str, float]]:
        events = stream_events(restarted, pb.EventsRequest(since=since, until=clock.now()), clock)
        return [(event.action, event.at) async for event in events if event.type]

    assert await replay(removed_at) == [("remove", removed_at)]
    assert await replay(removed_at + 1) == []


async def test_a_removal_has_no_time_while_an_older_manager_must_read_it():
    store = Store()
    writer = Writer(SingleNodeConsensus(store), store, clock=FakeClock(), entropy=SYSTEM_ENTROPY)
    cluster = replace(a_cluster(version=0), format=PREVIOUS_FORMAT)
    await writer.write((Create(cluster), Create(a_node("n1", version=0))))
    _, plan = await writer.update(lambda _: Plan((Delete("node", "n1"),)))
    assert set(msgspec.to_builtins(plan.changes[0])) <= {"type", "kind", "id", "version"}
