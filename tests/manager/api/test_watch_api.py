"""Control.Watch: filtering, resuming, and errors instead of gaps."""

from collections.abc import AsyncGenerator
from typing import cast

import pytest
from lib.specs.builders import a_node, a_service, a_task

from pyswarm.manager.api.control.watch import selectors_of, watch_events
from pyswarm.manager.store.apply import Entry, encode_entry
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.store import Overrun, Selector, Store
from pyswarm.manager.store.watch import QUEUE_LIMIT
from pyswarm.proto.errors import InvalidArgument, VersionTooOld
from pyswarm.proto.v1 import control_pb2 as pb


def feed(store: Store, *changes: Change) -> int:
    index = store.view.version + 1
    store.apply(index, encode_entry(Entry("c", index, index, changes)))
    return index


def watch(store: Store, **request: object) -> AsyncGenerator[pb.WatchEvents, None]:
    return cast("AsyncGenerator[pb.WatchEvents, None]", watch_events(store, pb.WatchRequest(**request)))  # type: ignore[arg-type]


def summary(message: pb.WatchEvents) -> tuple[int, list[str]]:
    return message.version, [event.id for event in message.events]


async def test_the_first_message_confirms_that_the_watch_is_established() -> None:
    store = Store()
    feed(store, Create(a_node("n1")))
    messages = watch(store)
    assert summary(await anext(messages)) == (1, [])
    feed(store, Create(a_task("t1")), Create(a_node("n2")))
    assert summary(await anext(messages)) == (2, ["t1", "n2"])
    await messages.aclose()
    assert store.watcher_count == 0


async def test_a_watch_resumes_from_a_version() -> None:
    store = Store()
    for n in range(4):
        feed(store, Create(a_node(f"n{n}")))
    messages = watch(store, after_version=2)
    assert [summary(await anext(messages)) for _ in range(3)] == [(2, []), (3, ["n2"]), (4, ["n3"])]
    await messages.aclose()


async def test_writes_of_one_entry_are_sent_together_so_that_resuming_misses_none() -> None:
    store = Store()
    messages = watch(store)
    await anext(messages)
    for number in (1, 2, 3):
        store.apply(7, encode_entry(Entry("c", number, 1, (Create(a_node(f"n{number}")),))))
    assert summary(await anext(messages)) == (7, ["n1", "n2", "n3"])
    await messages.aclose()


async def test_a_compacted_version_is_rejected_before_any_message() -> None:
    store = Store(history_events=1)
    for n in range(4):
        feed(store, Create(a_node(f"n{n}")))
    with pytest.raises(VersionTooOld):
        await anext(watch(store, after_version=1))


@pytest.mark.parametrize("request_fields", [{"kinds": ["cluster"]}, {"kinds": ["task", "x"]}, {"after_version": -1}])
async def test_what_cannot_be_watched_is_refused(request_fields: dict[str, object]) -> None:
    with pytest.raises(InvalidArgument):
        await anext(watch(Store(), **request_fields))


@pytest.mark.long
async def test_a_caller_that_does_not_read_is_disconnected() -> None:
    store = Store()
    messages = watch(store, kinds=["node"])
    await anext(messages)
    version = feed(store, Create(a_node("n1")))
    for _ in range(QUEUE_LIMIT):
        version = feed(store, Update(a_node("n1", version=version)))
    with pytest.raises(Overrun):
        await anext(messages)
    assert store.watcher_count == 0


async def test_a_watch_gets_only_events_that_match_all_its_filters() -> None:
    store = Store()
    messages = watch(store, service_id="web", node_id="n1")
    await anext(messages)
    web = a_service("web")
    feed(store, Create(web), Create(a_node("n1")), Create(a_task("t1", service=web, node="n2")))
    version = feed(store, Create(a_task("t2", service=web, node="n1")))
    assert summary(await anext(messages)) == (version, ["t2"])
    await messages.aclose()


@pytest.mark.parametrize(
    ("request_fields", "selectors"),
    [
        ({"kinds": ["node"]}, {Selector("node")}),
        ({"node_id": "n1"}, {Selector("node", "id", "n1"), Selector("task", "node", "n1")}),
        ({"service_id": "s", "kinds": ["task"]}, {Selector("task", "service", "s")}),
        ({"service_id": "s", "kinds": ["node"]}, set()),
    ],
)
def test_the_store_watch_selects_only_what_was_requested(
    request_fields: dict[str, object], selectors: set[Selector]
) -> None:
    assert selectors_of(pb.WatchRequest(**request_fields)) == selectors  # type: ignore[arg-type]
