"""How often the dashboard repeats a call that fails, on virtual time. Managers record each refusal in the audit log."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from lib.scale.sessions import time_passes
from lib.sim.virtual_time import VirtualLoop

from pyswarm.cli.dashboard.fetchers import follow
from pyswarm.cli.dashboard.mirror import DENIALS_MAX, Mirror
from pyswarm.cli.dashboard.records import HistoryQuery, ImagesQuery, Query, TasksQuery, UsageQuery, Viewer
from pyswarm.cli.dashboard.subscriptions import Subscriptions
from pyswarm.proto.errors import NoLeader, NotLeader, PermissionDenied, Reason, SwarmError

SECONDS = 600
REFUSAL = partial(PermissionDenied, "it is open to admins")


class FailingClient:
    """A `ControlClient` and its channel. The channel's calls fail, and the watch reports ten changes a second."""

    def __init__(self, error: Callable[[], SwarmError], *, can_watch: bool = True) -> None:
        self.channel = self
        self.calls: Counter[str] = Counter()
        self._error = error
        self._can_watch = can_watch

    def unary_unary(self, method: str, *_: Any, **__: Any) -> Callable[..., Awaitable[None]]:
        async def call(*_: Any, **__: Any) -> None:
            self.calls[method.rpartition("/")[2]] += 1
            raise self._error()

        return call

    async def info(self) -> Any:
        return SimpleNamespace(warnings=())

    async def watch(self, **_: Any) -> AsyncIterator[None]:
        self.calls["Watch"] += 1
        while self._can_watch:
            yield
            await time_passes(0.1)
        raise self._error()


def run_for_ten_minutes(work: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(SECONDS):
                await work()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(bounded())


def subscribe(client: Any, query: Query[Any]) -> str:
    """Return the error that the page shows."""
    shown: list[str] = []

    async def work() -> None:
        async with asyncio.TaskGroup() as group:
            fetch = partial(follow, client=client, mirror=mirror_of(client))
            subscriptions = Subscriptions(group, fetch, lambda: shown.append(subscriptions.results[query].error))
            subscriptions.need("tab", [query])

    run_for_ten_minutes(work)
    return shown[-1]


def mirror_of(client: Any) -> Mirror:
    return Mirror(client, lambda: asyncio.sleep(0, Viewer()), lambda: None)


@pytest.mark.parametrize("query", [UsageQuery(), HistoryQuery(), TasksQuery(), ImagesQuery()])
def test_a_query_that_is_denied_is_not_repeated(query: Query[Any]):
    client = FailingClient(REFUSAL)
    assert "open to admins" in subscribe(client, query)
    assert client.calls.total() == 1


def test_a_query_that_older_managers_lack_is_repeated_once_a_minute():
    client = FailingClient(partial(PermissionDenied, "not served", reason=Reason.UNKNOWN_METHOD))
    subscribe(client, TasksQuery())
    assert 10 <= client.calls.total() <= 11


@pytest.mark.parametrize("error", [NoLeader, NotLeader])
def test_a_query_is_repeated_soon_during_an_election(error: type[SwarmError]):
    client = FailingClient(partial(error, "an election is under way"))
    subscribe(client, TasksQuery())
    assert client.calls.total() >= SECONDS / 2


@pytest.mark.long
def test_the_mirror_stops_after_denials_however_often_the_cluster_changes():
    mirror = mirror_of(client := FailingClient(REFUSAL))
    run_for_ten_minutes(mirror.run)
    assert "open to admins" in mirror.outage
    assert client.calls["GetOverview"] == DENIALS_MAX


def test_a_removed_users_dashboard_falls_silent_and_a_reload_tries_once_more():
    client = FailingClient(partial(PermissionDenied, "the user was removed"), can_watch=False)
    mirror = mirror_of(client)

    async def reload_once() -> None:
        await time_passes(SECONDS / 2)
        assert client.calls == {"Watch": DENIALS_MAX, "GetOverview": DENIALS_MAX}
        mirror.retry()

    async def work() -> None:
        await asyncio.gather(mirror.run(), reload_once())

    run_for_ten_minutes(work)
    assert client.calls == {"Watch": DENIALS_MAX + 1, "GetOverview": DENIALS_MAX + 1}
    assert mirror.outage.endswith("Then reload this page.")


@pytest.mark.long
def test_the_mirror_asks_once_a_second_without_a_quorum():
    client = FailingClient(partial(NoLeader, "no quorum"))
    run_for_ten_minutes(mirror_of(client).run)
    assert SECONDS - 5 <= client.calls["GetOverview"] <= SECONDS + 1
