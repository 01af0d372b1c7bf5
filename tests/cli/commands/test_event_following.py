"""Following events continues across a restart of their source, and delivers each event once."""

from collections.abc import AsyncIterator

import pytest

from pyswarm.cli.client.event_following import follow_events
from pyswarm.common.concurrency import retry
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1.runtime_pb2 import ContainerEvent


async def test_events_during_an_outage_are_delivered_once(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(retry, "RETRY", retry.Backoff(0.0, 0.0))
    times = {"a": 1, "b": 2, "c": 2, "d": 2, "e": 3}
    happened = [ContainerEvent(action=action, at=at) for action, at in times.items()]
    asked: list[float] = []

    async def ask(since: float) -> AsyncIterator[ContainerEvent]:
        asked.append(since)
        known = happened[:3] if len(asked) == 1 else happened
        for event in known:
            if event.at >= since:
                yield event
        if len(asked) < 3:
            raise Unavailable("it was restarted")

    delivered = [event.action async for event in follow_events(ask, since=0.0, now=9.0)]
    assert delivered == ["a", "b", "c", "d", "e"]
    assert asked == [0.0, 2.0, 3.0]


async def test_a_reconnect_before_the_first_event_resumes_from_the_start_time(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(retry, "RETRY", retry.Backoff(0.0, 0.0))
    asked: list[float] = []

    async def ask(since: float) -> AsyncIterator[ContainerEvent]:
        asked.append(since)
        if len(asked) == 1:
            raise Unavailable("it was restarted")
        yield ContainerEvent(action="a", at=10)

    assert [event.action async for event in follow_events(ask, since=0.0, now=9.0)] == ["a"]
    assert asked == [0.0, 9.0]


async def test_a_wait_is_retried_when_its_daemon_is_restarted(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(retry, "RETRY", retry.Backoff(0.0, 0.0))
    failures = [Unavailable("it was restarted"), Unavailable("it does not listen yet")]

    async def wait() -> int:
        if failures:
            raise failures.pop()
        return 3

    assert await retry.retry_while_unavailable(wait) == 3
