"""Following logs continues after a leader change: no line is lost or duplicated."""

from collections.abc import AsyncIterator
from contextlib import suppress

import pytest
from lib.scale.sessions import time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import FakeClock

from pyswarm.common.concurrency import retry
from pyswarm.common.rpc import log_following
from pyswarm.common.rpc.log_following import follow_logs
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable
from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions

GONE = NotFound("no such service: web")
CHANGED = Unavailable("the leader changed while logs were read")


def line(text: str, at: float, *, task: str = "t1", stream: str = "stdout") -> LogMessage:
    return LogMessage(task_id=task, timestamp=at, stream=stream, data=text.encode())


class Managers:
    """Each call is answered by the next stream: its lines, then how it ends."""

    def __init__(self, *streams: tuple[list[LogMessage], SwarmError]) -> None:
        self._streams = iter(streams)
        self.asked: list[LogOptions] = []

    async def ask(self, options: LogOptions) -> AsyncIterator[LogMessage]:
        self.asked.append(options)
        lines, end = next(self._streams)
        for one in lines:
            yield one
        raise end


async def followed(managers: Managers, options: LogOptions) -> list[str]:
    return [message.data.decode() async for message in follow_logs(managers.ask, options)]


async def test_no_line_is_repeated_or_lost():
    before = [line("a", 100), line("b", 101), line("c", 101), line("x", 90, stream="stderr")]
    missed = [line("d", 101), line("e", 102), line("y", 95, task="t2")]
    managers = Managers((before, CHANGED), ([*before, *missed], CHANGED), ([*missed, line("f", 103)], GONE))
    assert await followed(managers, LogOptions(follow=True, tail=5)) == ["a", "b", "c", "x", "d", "e", "y", "f"]
    assert [(o.tail, o.since) for o in managers.asked] == [(5, 0), (-1, 91), (-1, 92)]


async def test_lines_after_a_clock_was_set_back_are_delivered():
    managers = Managers(([line("a", 100)], CHANGED), ([line("a", 100), line("b", 101), line("c", 50)], GONE))
    assert await followed(managers, LogOptions(follow=True)) == ["a", "b", "c"]


async def test_tail_0_includes_lines_written_during_an_outage(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(log_following, "SYSTEM_CLOCK", FakeClock(100))
    managers = Managers(([], CHANGED), ([line("a", 101)], GONE))
    assert await followed(managers, LogOptions(follow=True, tail=0)) == ["a"]
    assert [(o.tail, o.since) for o in managers.asked] == [(0, 0), (-1, 100)]


@pytest.mark.parametrize(
    ("seconds", "calls"), [(3600, 10), (25, 4)], ids=["that stood for an hour", "that never came about"]
)
@on_a_virtual_clock
async def test_an_idle_stream_is_abandoned_only_if_no_manager_responds(
    monkeypatch: pytest.MonkeyPatch, seconds: int, calls: int
):
    asked = []
    monkeypatch.setattr(retry, "RETRY", retry.Backoff(0.0, 0.0))

    async def ask(options: LogOptions) -> AsyncIterator[LogMessage]:
        asked.append(options)
        await time_passes(seconds)
        if len(asked) < 10:
            raise CHANGED
        yield line("a", 100)

    with suppress(Unavailable):
        assert [message.data async for message in follow_logs(ask, LogOptions(follow=True))] == [b"a"]
    assert len(asked) == calls


async def test_a_missing_service_is_an_error():
    with pytest.raises(NotFound):
        await followed(Managers(([], GONE)), LogOptions(follow=True))
