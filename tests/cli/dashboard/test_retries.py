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
from lib.specs.builders import a_service, a_task

from pyswarm.cli.dashboard.fetchers import follow
from pyswarm.cli.dashboard.mirror import Mirror
from pyswarm.cli.dashboard.records import HistoryQuery, ImagesQuery, Query, TasksQuery, UsageQuery, Viewer
from pyswarm.cli.dashboard.subscriptions import Subscriptions
from pyswarm.cli.records import TaskList
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import NoLeader, NotLeader, PermissionDenied, Reason, SwarmError
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import types_pb2
from pyswarm.proto.v1.overview_pb2 import GetOverviewResponse

SECONDS = 600
OLDER_MANAGER = partial(PermissionDenied, "it is open to nobody", reason=Reason.UNKNOWN_METHOD)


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
def test_a_query_that_an_older_manager_refuses_is_repeated_once_a_minute(query: Query[Any]):
    client = FailingClient(OLDER_MANAGER)
    assert "Upgrade all managers" in subscribe(client, query)
    assert 10 <= client.calls.total() <= 11


@pytest.mark.parametrize("error", [NoLeader, NotLeader])
def test_a_query_is_repeated_soon_during_an_election(error: type[SwarmError]):
    client = FailingClient(partial(error, "an election is under way"))
    subscribe(client, TasksQuery())
    assert client.calls.total() >= SECONDS / 2


@pytest.mark.long
def test_the_mirror_backs_off_under_an_older_leader_however_often_the_cluster_changes():
    mirror = mirror_of(client := FailingClient(OLDER_MANAGER))
    run_for_ten_minutes(mirror.run)
    assert "Upgrade all managers" in mirror.outage
    assert 10 <= client.calls["GetOverview"] <= 16


def test_the_watch_of_a_removed_user_backs_off():
    client = FailingClient(partial(PermissionDenied, "the user was removed"), can_watch=False)
    run_for_ten_minutes(mirror_of(client).run)
    assert 10 <= client.calls["Watch"] <= 16


@pytest.mark.long
def test_the_mirror_asks_once_a_second_without_a_quorum():
    client = FailingClient(partial(NoLeader, "no quorum"))
    run_for_ten_minutes(mirror_of(client).run)
    assert SECONDS - 5 <= client.calls["GetOverview"] <= SECONDS + 1


async def test_the_mirror_assesses_the_services_of_managers_that_report_no_health(monkeypatch: pytest.MonkeyPatch):
    async def get_overview(*_args: object, **_kwargs: object) -> GetOverviewResponse:
        services, statuses = [to_message(a_service(), types_pb2.Service)], [{"service_id": "web", "desired": 1}]
        return GetOverviewResponse(version=1, is_complete=True, services=services, statuses=statuses)

    monkeypatch.setattr("pyswarm.cli.dashboard.mirror.get_overview", get_overview)
    tasks = TaskList((a_task(state=TaskState.FAILED, desired=TaskState.SHUTDOWN),), {}, {}, {})
    info = SimpleNamespace(warnings=())
    mirror = mirror_of(
        SimpleNamespace(channel=None, info=partial(asyncio.sleep, 0, info), tasks=lambda **_: asyncio.sleep(0, tasks))
    )
    await mirror.refresh()
    assert mirror.state.services["web"].health.state == "down"
