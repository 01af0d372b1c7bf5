"""The log broker: which nodes it waits for, which it reports as missing, and when a stream ends."""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from lib.specs.companion_specs import a_sidecar, with_companions
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api import logs
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.store.changes import Create, Delete, Plan
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import InvalidArgument, Unavailable
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1.types_pb2 import LogLines

WEB, DB = a_service("web", replicas=2), a_service("db")


@pytest.fixture
async def store() -> Store:
    return Store()


@pytest.fixture
async def writer(store: Store) -> Writer:
    return Writer(SingleNodeConsensus(store), store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)


@pytest.fixture
async def broker(store: Store, writer: Writer) -> LogBroker:
    """A service with a task on each of two nodes that are up, and one on a node that is down."""
    objects = [
        a_cluster(),
        *(a_node(id) for id in ("n1", "n2")),
        a_node("n3", state=NodeState.DOWN),
        WEB,
        a_revision(WEB),
        *(a_task(f"t{slot}", service=WEB, slot=slot, node=f"n{slot}") for slot in (1, 2, 3)),
        DB,
        a_revision(DB),
        a_task("t4", service=DB, node="n1"),
        a_task("t5", service=DB, node="removed", state=TaskState.FAILED),
    ]
    await writer.update(lambda _: Plan(tuple(Create(o) for o in objects), why="a test"))
    return LogBroker(store=store, entropy=SYSTEM_ENTROPY)


def logs_request(*tasks: str, follow: bool = False) -> pb.SubscribeLogsRequest:
    return pb.SubscribeLogsRequest(task_ids=tasks, options=pb.LogOptions(follow=follow, tail=-1))


async def read(broker: LogBroker, request: pb.SubscribeLogsRequest) -> list[str]:
    return [line.note or line.data.decode() for line in [line async for line in broker.subscribe(request)]]


async def serve(broker: LogBroker, node: str, *lines: str) -> None:
    """Answer one subscription as a node would."""
    orders = broker.listen(node)
    instruction = await anext(orders)

    async def messages() -> AsyncIterator[pb.PublishLogsMessage]:
        for line in lines:
            message = pb.LogMessage(task_id=instruction.task_ids[0], data=line.encode())
            yield pb.PublishLogsMessage(subscription_id=instruction.id, messages=[message])
        yield pb.PublishLogsMessage(subscription_id=instruction.id, done=True)

    await broker.publish(node, messages())
    await orders.aclose()


async def test_every_node_that_holds_a_task_is_asked(broker: LogBroker):
    serving = [asyncio.create_task(serve(broker, f"n{n}", f"of n{n}")) for n in (1, 2)]
    assert sorted(await read(broker, logs_request("t1", "t2"))) == ["of n1", "of n2"]
    await asyncio.gather(*serving)


async def test_a_ready_node_that_subscribes_late_is_waited_for(broker: LogBroker):
    reading = asyncio.create_task(read(broker, logs_request("t1", "t2")))
    await serve(broker, "n1", "of n1")
    assert not reading.done()
    await serve(broker, "n2", "of n2")
    assert await reading == ["of n1", "of n2"]


async def test_a_node_that_never_subscribes_is_reported_at_the_end(broker: LogBroker, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(logs, "LISTENING_SECONDS_MAX", 0.5)
    serving = asyncio.create_task(serve(broker, "n1", "of n1"))
    assert await read(broker, logs_request("t1", "t2")) == ["of n1", "node n2 is not connected: its logs are missing"]
    await serving


async def test_a_node_that_is_down_is_not_waited_for(broker: LogBroker):
    async with asyncio.timeout(logs.LISTENING_SECONDS_MAX / 2):
        assert await read(broker, logs_request("t3")) == ["node n3 is not connected: its logs are missing"]


async def test_logs_of_a_removed_node_are_reported_missing_only_when_requested_by_task(broker: LogBroker):
    serving = asyncio.create_task(serve(broker, "n1", "of n1"))
    of_service = pb.SubscribeLogsRequest(service_ids=["db"], options=pb.LogOptions(tail=-1))
    assert await read(broker, of_service) == ["of n1"]
    await serving
    assert await read(broker, logs_request("t5")) == ["node removed is not connected: its logs are missing"]


@pytest.mark.parametrize("state", [TaskState.REJECTED, TaskState.PREPARING])
async def test_a_task_without_a_container_has_no_logs_to_miss(broker: LogBroker, writer: Writer, state: TaskState):
    await writer.write([Create(a_task("t6", service=DB, node="n2", state=state))])
    serving = asyncio.create_task(serve(broker, "n1", "of n1"))
    of_service = pb.SubscribeLogsRequest(service_ids=["db"], options=pb.LogOptions(tail=-1))
    assert await read(broker, of_service) == ["of n1"]
    await serving


async def test_a_node_lost_while_publishing_is_reported_and_not_waited_for(broker: LogBroker):
    reading = asyncio.create_task(read(broker, logs_request("t1")))
    orders = broker.listen("n1")
    assert (await anext(orders)).task_ids == ["t1"]
    await orders.aclose()
    assert await reading == ["node n1 has lost its connection: logs may be missing"]


async def test_a_follow_stream_gets_what_a_reconnected_node_wrote_meanwhile(
    broker: LogBroker,
):
    stream = broker.subscribe(logs_request("t1", follow=True))
    line = asyncio.ensure_future(anext(stream))
    orders = broker.listen("n1")
    first = await anext(orders)
    assert first.options.tail == -1
    await publish(broker, first, (1.0, b"a"), (2.0, b"b\nc"))
    assert [chunk.data for chunk in (await line).pieces] == [b"a", b"b\nc"]
    await orders.aclose()
    assert "lost its connection" in (await anext(stream)).note
    again = broker.listen("n1")
    second = await anext(again)
    assert (second.options.tail, second.options.since, second.options.follow) == (-1, 2.0, True)
    await publish(broker, second, (2.0, b"b\nc\nd"), (3.0, b"e"))
    assert [chunk.data for chunk in (await anext(stream)).pieces] == [b"d", b"e"], "nothing is sent twice"
    await again.aclose()
    await stream.aclose()


async def publish(broker: LogBroker, order: pb.LogSubscription, *written: tuple[float, bytes]) -> None:
    chunks = [LogLines(timestamp=at, stream="stdout", data=data) for at, data in written]
    message = pb.LogMessage(task_id=order.task_ids[0], pieces=chunks)

    async def messages() -> AsyncIterator[pb.PublishLogsMessage]:
        yield pb.PublishLogsMessage(subscription_id=order.id, messages=[message])

    await broker.publish("n1", messages())


async def test_a_slow_reader_applies_backpressure_to_publishers(broker: LogBroker):
    stream = broker.subscribe(logs_request("t1"))
    first = asyncio.ensure_future(anext(stream))
    instruction = await anext(orders := broker.listen("n1"))
    megabyte = 1.0, b"x" * logs.QUEUED_BYTES_MAX
    await publish(broker, instruction, megabyte)
    await first
    await publish(broker, instruction, megabyte)
    held_back = asyncio.create_task(publish(broker, instruction, megabyte))
    for _ in range(10):
        await asyncio.sleep(0)
    assert not held_back.done()
    await anext(stream)
    await held_back
    await stream.aclose()
    await orders.aclose()


async def test_following_a_service_includes_later_tasks_until_it_is_removed(broker: LogBroker, writer: Writer):
    stream = broker.subscribe(pb.SubscribeLogsRequest(service_ids=["web"], options=pb.LogOptions(follow=True)))
    orders = broker.listen("n1")
    line = asyncio.ensure_future(anext(stream))
    assert (await anext(orders)).task_ids == ["t1"]
    assert "n3 is not connected" in (await line).note
    reading = asyncio.create_task(_to_the_end(stream))
    others = [a_task("other", service="db", node="n1", version=0), a_task("t9", service=WEB, node="n1", version=0)]
    await writer.write(
        [*map(Create, others), Create(a_task("unplaced", service=WEB, state=TaskState.PENDING, version=0))]
    )
    assert (await anext(orders)).task_ids == ["t9"]
    await writer.write([Delete("service", "web")])
    await writer.write([Delete("task", "t9")])
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await reading
    await orders.aclose()


async def test_a_late_subscriber_is_asked_for_all_tasks_assigned_meanwhile(broker: LogBroker, writer: Writer):
    stream = broker.subscribe(pb.SubscribeLogsRequest(service_ids=["web"], options=pb.LogOptions(follow=True)))
    await anext(stream)  # a note: the third node is down
    await writer.write([Create(a_task("t9", service=WEB, node="n1", version=0))])
    for _ in range(5):
        await asyncio.sleep(0)  # the broker reads of it
    orders = broker.listen("n1")
    assert sorted((await anext(orders)).task_ids) == ["t1", "t9"]
    await orders.aclose()
    await stream.aclose()


async def _to_the_end(stream: AsyncIterator[pb.LogMessage]) -> None:
    async for _ in stream:
        pass


async def test_a_read_without_follow_does_not_watch_the_store(broker: LogBroker, store: Store):
    """Otherwise a slow reader would make the store queue thousands of unused commits."""
    line = asyncio.ensure_future(anext(stream := broker.subscribe(logs_request("t1", "t3"))))
    await line
    assert store.watcher_count == 0
    await stream.aclose()


@pytest.mark.parametrize("follow", [True, False])
async def test_a_reader_gets_an_error_when_the_leader_changes(broker: LogBroker, follow: bool):
    orders = broker.listen("n1")
    stream = broker.subscribe(logs_request("t1", follow=follow))
    line = asyncio.ensure_future(anext(stream))
    await anext(orders)
    broker.end_all()
    with pytest.raises(Unavailable, match="the leader changed while logs were read"):
        await line
    await orders.aclose()


async def test_a_container_is_read_only_from_tasks_that_have_it(broker: LogBroker, writer: Writer):
    updated = a_service(spec=with_companions(a_sidecar()), spec_version=2)
    newer = (a_revision(updated), a_task("t6", service=updated, slot=2, node="n2"))
    await writer.write(tuple(map(Create, newer)))
    request = pb.SubscribeLogsRequest(service_ids=["web"], options=pb.LogOptions(container="shipper"))
    serving = asyncio.create_task(serve(broker, "n2", "of t6"))
    assert await read(broker, request) == ["of t6"]
    await serving
    request.options.container = "typo"
    with pytest.raises(InvalidArgument, match="service web has no container typo") as caught:
        await read(broker, request)
    assert caught.value.remedy == "Give --container one of: main, shipper."


def search_request(text: str) -> pb.SubscribeLogsRequest:
    return pb.SubscribeLogsRequest(service_ids=["db"], options={"tail": -1, "text": text}, search={})


async def notices_and_lines(broker: LogBroker, request: pb.SubscribeLogsRequest) -> list[str]:
    texts = (m.note or m.gap.message or m.data.decode() async for m in broker.subscribe(request))
    return [text async for text in texts if text]


async def test_an_agent_that_knows_no_filters_is_never_asked_to_search(broker: LogBroker):
    serving = [asyncio.create_task(serve(broker, node, "no hit")) for node in ("n1", "n2")]
    assert await notices_and_lines(broker, search_request("crash")) == [
        "node n1 runs an earlier version, which cannot search its logs: upgrade it, or read them unfiltered",
    ]
    assert "no hit" in await notices_and_lines(broker, search_request(""))
    for task in serving:
        task.cancel()


async def test_a_node_that_hangs_does_not_hold_up_the_logs_of_other_nodes_tasks(
    broker: LogBroker, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(logs, "LISTENING_SECONDS_MAX", 0.2)
    hanging = broker.listen("n2", searches=True)
    tasks = [asyncio.create_task(serve(broker, "n1", "of n1")), asyncio.ensure_future(anext(hanging))]
    assert await notices_and_lines(broker, search_request("")) == [
        "of n1",
        "node n2 did not answer: logs of tasks that ran there earlier are missing",
    ]
    await asyncio.gather(*tasks)
    await hanging.aclose()


async def test_following_goes_on_without_a_node_that_hangs(broker: LogBroker, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(logs, "LISTENING_SECONDS_MAX", 0.2)
    hanging = broker.listen("n1", searches=True)
    instruction = asyncio.ensure_future(anext(hanging))
    request = pb.SubscribeLogsRequest(service_ids=["db"], options={"tail": -1, "follow": True}, search={})

    async with asyncio.timeout(TIMEOUT_SECONDS), aclosing(broker.subscribe(request)) as messages:
        gap, end = await anext(m async for m in messages if m.gap.message), await anext(messages)
    assert (gap.gap.message.startswith("nodes n1 and n2 did not answer"), end.reached) == (True, math.inf)
    await instruction
    await hanging.aclose()
