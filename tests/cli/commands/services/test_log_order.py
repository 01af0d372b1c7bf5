"""Logs of several tasks are read as they were written, not as they arrive."""

from collections.abc import AsyncIterator

from pyswarm.common.rpc.log_order import in_timestamp_order
from pyswarm.proto.v1.logs_pb2 import LogMessage


def line(task: str, at: float, text: str) -> LogMessage:
    return LogMessage(task_id=task, timestamp=at, stream="stdout", data=text.encode())


async def read(*messages: LogMessage, max_buffered_bytes: int = 10**6) -> list[str]:
    async def arriving() -> AsyncIterator[LogMessage]:
        for message in messages:
            yield message

    return [
        m.note or m.data.decode() async for m in in_timestamp_order(arriving(), max_buffered_bytes=max_buffered_bytes)
    ]


async def test_the_earliest_line_comes_first():
    shuffled = line("b", 5.0, "second"), line("a", 1.0, "first"), line("b", 6.0, "third"), line("a", 9.0, "fourth")
    assert await read(*shuffled) == ["first", "second", "third", "fourth"]


async def test_the_lines_of_a_task_keep_their_order_when_its_clock_was_set_back():
    assert await read(line("a", 7.0, "1"), line("a", 2.0, "2"), line("a", 2.0, "3"), line("b", 5.0, "0")) == [
        "0", "1", "2", "3",
    ]  # fmt: skip


async def test_the_line_buffer_is_bounded():
    assert await read(*(line("a", n, str(n)) for n in (3.0, 4.0, 1.0)), max_buffered_bytes=600) == ["3.0", "4.0", "1.0"]
    assert await read(line("b", 3.0, "3"), line("c", 4.0, "4"), line("a", 1.0, "1"), max_buffered_bytes=600) == [
        "3",
        "1",
        "4",
    ]


async def test_missing_logs_are_reported_last():
    assert await read(LogMessage(task_id="b", note="node n2 is away"), line("a", 1.0, "1")) == ["1", "node n2 is away"]


async def test_a_search_releases_the_lines_that_it_has_passed_and_splits_messages_only_for_that():
    def batch(task: str, *times: float) -> LogMessage:
        return LogMessage(task_id=task, pieces=[{"timestamp": at} for at in times])

    released = []

    async def arriving() -> AsyncIterator[LogMessage]:
        yield batch("a", 1, 2, 4, 5, 8)
        yield batch("b", 3, 9)
        yield LogMessage(reached=6)
        assert released == [[1, 2], [3], [4, 5]]
        yield batch("c", 7)

    async for message in in_timestamp_order(arriving()):
        released.append([chunk.timestamp for chunk in message.pieces])
    assert released[3:] == [[7], [8], [9]]
