"""The components of a node's network apply updates in order, and one that fails blocks no other."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from lib.util.timeouts import eventually

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import NetworkSettings, NetworkViewUpdate
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.worker.network.model.views import Changes, NetworkUpdate, Views
from pyswarm.worker.network.node import view_sync
from pyswarm.worker.network.node.view_file import ViewFile
from pyswarm.worker.network.node.view_sync import ViewSync


class RecordingComponent:
    """Records the calls that it receives, and fails while `failure` is set."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.failure: Exception | None = None

    async def converge(self, views: Views) -> None:
        self._note(f"all {''.join(sorted(views.networks))}")

    async def follow(self, views: Views, changes: Changes) -> None:
        self._note("".join(change.id for change in changes.networks))

    def _note(self, what: str) -> None:
        if self.failure is not None:
            raise self.failure
        self.asked.append(what)


@asynccontextmanager
async def followed_by(directory: Path, *parts: RecordingComponent) -> AsyncIterator[ViewSync]:
    made = ViewSync(ViewFile(directory / "networks.log"), parts)
    await made.start()
    async with asyncio.TaskGroup() as group:
        running = group.create_task(made.run())
        yield made
        running.cancel()


def network(id: str) -> NetworkUpdate:
    return NetworkUpdate(networks=(NetworkViewUpdate(id, NetworkSettings(id)),))


async def test_a_worker_without_managers_resumes_from_the_stored_views(tmp_path: Path):
    first, second = RecordingComponent(), RecordingComponent()
    async with followed_by(tmp_path, first) as node:
        node.take(network("a"))
        node.take(network("b"))
        await node.wait_until_applied()
    assert first.asked == ["all ", "ab"]
    async with followed_by(tmp_path, second):
        assert second.asked == ["all ab"]


async def test_a_failing_component_reports_why_and_resyncs_until_that_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(view_sync, "RETRY_SECONDS", 0.001)
    failing, other = RecordingComponent(), RecordingComponent()
    async with followed_by(tmp_path, failing, other) as node:
        failing.failure = FailedPrecondition("no VXLAN", remedy="Load it.")
        node.take(network("a"))
        await node.wait_until_applied()
        assert (other.asked, node.problems()) == (["all ", "a"], (NetworkTrouble("no VXLAN", "Load it."),))
        failing.failure = None
        await eventually(lambda: not node.problems())
    assert failing.asked == ["all ", "all a"]


async def test_a_bug_in_a_component_does_not_end_the_worker(tmp_path: Path):
    broken = RecordingComponent()
    broken.failure = KeyError("t1")
    async with followed_by(tmp_path, broken) as node:
        assert node.problems() == (
            NetworkTrouble("unexpected error in the node's network: KeyError('t1')", view_sync.BUG_REMEDY),
        )


async def test_updates_that_pile_up_are_merged_and_none_is_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(view_sync, "PENDING_UPDATES_MAX", 2)
    part = RecordingComponent()
    async with followed_by(tmp_path, part) as node:
        for id in "abcdefg":
            node.take(network(id))
        await node.wait_until_applied()
    assert part.asked == ["all ", "abcdefg"]
