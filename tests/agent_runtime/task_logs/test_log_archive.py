"""The archive of removed tasks' logs: what it keeps, what it deletes, and what a search says about that."""

from collections import Counter
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import Any

import pytest
from lib.specs.builders import FakeClock

from pyswarm.agent_runtime.container.logs.archive import LogArchive
from pyswarm.agent_runtime.container.logs.file import ContainerLog
from pyswarm.agent_runtime.container.logs.retention import ArchivedLog, LogOwner, budget_bytes, plan_evictions
from pyswarm.agent_runtime.task_logs.servicer import NodeLogsService
from pyswarm.common.rules.tasks.log_search import RETENTION_SECONDS, SEARCH_BEGUN
from pyswarm.proto.v1 import logs_pb2 as pb

KIB, GIB = 1024, 1024**3


class Node:
    def __init__(self, root: Path, size_bytes: int | None = None) -> None:
        root.mkdir(exist_ok=True)
        self.root, self.clock = root, FakeClock(1000.0)
        self.archive = LogArchive(root / "archive", size_bytes, self.clock)
        self.service = NodeLogsService([], self.archive, self.clock)

    def run_task(self, task_id: str, service: str, *lines: str, file_bytes: int = 0, release: int = 0) -> None:
        log = ContainerLog(self.root / "log", max_file_bytes=file_bytes, max_files=2)
        for line in lines:
            self.clock.advance(1)
            log.append(f"{line}\n".encode(), "stdout", self.clock.now())
        log.close()
        owner = LogOwner(task_id, service_id=service, service_name=service, stack="shop", release=release)
        self.archive.add(log.directory, task_id, ArchivedLog(owner, self.clock.now()))

    async def search(self, *, release: int = 0, **options: Any) -> tuple[list[str], set[tuple[str, str]]]:
        """Return the lines, and the kinds of gaps with their services."""
        request = pb.SearchLogsRequest(selection={"stack": "shop", "release": release}, options={"tail": -1, **options})
        messages = [message async for message in self.service.SearchLogs(request, None)]
        gaps = {(pb.LogGap.Kind.Name(m.gap.kind), m.source.service_name) for m in messages if m.HasField("gap")}
        return [chunk.data.decode() for message in messages for chunk in message.pieces], gaps

    def disk_bytes(self) -> int:
        return sum(path.stat().st_size for path in self.archive.root.glob("*/*"))


async def test_a_log_is_kept_for_a_week_also_by_the_next_daemon(tmp_path: Path):
    Node(tmp_path).run_task("t1", "web", "the crash")
    node = Node(tmp_path)
    node.clock.advance(RETENTION_SECONDS - 1)
    await node.archive.collect()
    assert await node.search() == (["the crash"], set())

    node.clock.advance(2)
    await node.archive.collect()
    assert await node.search() == ([], set())
    assert list(node.archive.root.iterdir()) == []


async def test_a_noisy_service_loses_only_its_own_oldest_logs_and_the_search_says_so(tmp_path: Path):
    node = Node(tmp_path, 200 * KIB)
    node.run_task("quiet", "db", "run 0 of db")
    for number in range(20):
        node.run_task(f"noisy{number}", "web", "x" * 60 * KIB, f"run {number} of web")
        await node.archive.collect()
        assert node.disk_bytes() <= 200 * KIB

    expected = ["run 0 of db", "run 18 of web", "run 19 of web"], {("EVICTED", "web")}
    assert await node.search(text="run") == expected
    assert await Node(tmp_path).search(text="run") == expected
    assert await node.search(text="run", since=node.clock.now()) == (["run 19 of web"], set())


@pytest.mark.parametrize("file_bytes", [0, 700 * KIB])
@pytest.mark.parametrize("is_imported", [False, True])
async def test_a_log_that_exceeds_the_budget_keeps_its_end(tmp_path: Path, file_bytes: int, is_imported: bool):
    node, worker = Node(tmp_path / "node", 400 * KIB), Node(tmp_path / "worker")
    node.run_task("quiet", "db", "ready")
    lines = [f"{number:04} {'x' * KIB}" for number in range(1000)]
    bursts = ["\n".join(lines[start : start + 50]) for start in range(0, len(lines), 50)]
    (worker if is_imported else node).run_task("noisy", "web", *bursts, file_bytes=file_bytes)
    if is_imported:
        export = [message async for message in worker.service.ExportLogs(pb.ExportLogsRequest(), None)]
        node.clock.advance(100)
        await node.service.ImportLogs(streamed(export), None)
    await node.archive.collect()
    assert node.disk_bytes() <= 400 * KIB

    chunks, gaps = await Node(node.root).search()
    chunks.remove("ready")
    kept = "\n".join(chunks).split("\n")
    assert (len(kept) >= 100, kept, ("EVICTED", "web") in gaps) == (True, lines[-len(kept) :], True)


def test_a_stack_gains_nothing_from_more_services_or_more_logs():
    owners = [LogOwner(stack="few", service_name="db")] * 30
    owners += [LogOwner(stack="many", service_name=f"s{number % 50}") for number in range(500)]
    logs = [ArchivedLog(owner, float(number), str(number), size_bytes=1) for number, owner in enumerate(owners)]

    for limits in ({"max_bytes": 40}, {"max_bytes": 1000, "max_logs": 40}):
        kept = set(logs) - set(plan_evictions(logs, **limits).deleted)
        assert Counter(log.owner.stack for log in kept) == {"few": 20, "many": 20}


@pytest.mark.parametrize(
    ("configured", "total", "free", "expected"),
    [(None, 100, 50, 5 * GIB), (None, 1000, 500, 10 * GIB), (0, 100, 50, 0), (None, 100, 0, 32 * KIB**2)],
)
def test_the_budget_is_a_share_of_the_disk_and_shrinks_on_a_full_one(configured, total: int, free: int, expected: int):
    assert budget_bytes(configured, total_bytes=total * GIB, free_bytes=free * GIB, archive_bytes=0) == expected


async def test_rotation_is_reported_only_where_the_request_reaches_it(tmp_path: Path):
    node = Node(tmp_path)
    node.run_task("t1", "web", *(f"line {number:02}" for number in range(30)), file_bytes=72)

    lines, gaps = await node.search()
    assert (lines[0], lines[-1], gaps) == ("line 24", "line 29", {("ROTATED", "web")})
    assert await node.search(tail=2) == (["line 28", "line 29"], set())


async def test_a_tail_counts_the_hits_of_all_logs_and_a_release_selects_its_tasks(tmp_path: Path):
    node = Node(tmp_path)
    for number in range(1, 5):
        node.run_task(f"t{number}", "web", "hay", f"before {number}", f"hit {number}", release=number)

    assert (await node.search(text="hit", context=1, tail=2))[0] == ["before 3", "hit 3", "before 4", "hit 4"]
    assert (await node.search(text="hit", release=2))[0] == ["hit 2"]


async def test_a_damaged_log_is_reported_and_the_others_are_read(tmp_path: Path):
    node = Node(tmp_path)
    node.run_task("t1", "web", "lost")
    node.run_task("t2", "db", "intact")
    (node.archive.root / "t1/000001.stdout").rename(node.archive.root / "t1/000001.stdout.gz")
    assert await node.search() == (["intact"], {("DAMAGED", "web")})


async def test_a_search_for_the_last_hits_shows_that_it_is_alive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("pyswarm.agent_runtime.task_logs.search._KEEPALIVE_SECONDS", -1.0)
    node = Node(tmp_path)
    node.run_task("t1", "web", "hay")
    request = pb.SearchLogsRequest(selection={"stack": "shop"}, options={"tail": 1, "text": "hit"})
    messages = [message async for message in node.service.SearchLogs(request, None)]
    assert [message.reached for message in messages[:2]] == [SEARCH_BEGUN] * 2


async def streamed(messages: Iterable[pb.LogMessage], error: Exception | None = None) -> AsyncIterator[pb.LogMessage]:
    for message in messages:
        yield message
    if error is not None:
        raise error


async def test_an_import_has_the_same_lines_and_gaps_however_often_it_is_tried(tmp_path: Path):
    worker, manager = Node(tmp_path / "worker", 60 * KIB), Node(tmp_path / "manager")
    worker.run_task("t0", "cache", "x" * 70 * KIB)
    worker.run_task("t1", "web", *(f"line {number:02}" for number in range(30)), file_bytes=72)
    worker.run_task("t2", "db", "ready")
    await worker.archive.collect()
    export = [message async for message in worker.service.ExportLogs(pb.ExportLogsRequest(), None)]
    manager.clock.advance(100)

    with pytest.raises(EOFError):
        await manager.service.ImportLogs(streamed(export[:-1], EOFError()), None)
    assert (await manager.search())[0] == ["ready"]
    assert list(manager.archive.root.glob(".*")) == []

    await manager.service.ImportLogs(streamed(export), None)
    assert await manager.search() == await worker.search()
    assert (await manager.search())[1] == {("EVICTED", "cache"), ("ROTATED", "web")}
