"""A query merges the managers' logs, and says what it could not show."""

import asyncio
import json
import random
import re
from collections.abc import AsyncGenerator, Iterable, Sequence

import pytest
from lib.managers.audit import a_payload

from pyswarm.common.audit_record import parse_line, to_lines
from pyswarm.manager.api.audit import query
from pyswarm.manager.api.audit.merge import select_spans
from pyswarm.manager.api.audit.query import AuditQuery, LogSource
from pyswarm.proto.errors import Unreachable
from pyswarm.proto.v1 import audit_pb2 as pb


def a_manager(name: str, numbers: Iterable[int], *, known: int = 0, refused_at: Sequence[float] = ()) -> LogSource:
    """Record N is made at 1000 + N, by alice if N is even."""
    logs = {
        "audit": [(n, a_payload(f"c{n}", user="bob" if n % 2 else "alice", at=1000 + n)) for n in numbers],
        "local": [(n, a_payload(f"{name}-{n}", at=at)) for n, at in enumerate(refused_at, 1)],
        "anonymous": [],
    }

    async def read(request: pb.ReadAuditLogRequest) -> AsyncGenerator[pb.ReadAuditLogResponse, None]:
        log = logs[request.log]
        lines = [to_lines(payload.data, first_number=n, index=n)[0] for n, payload in log if n > request.after]
        for start in range(0, len(lines), 7):
            batch = [(parse_line(line), line) for line in lines[start : start + 7]]
            yield pb.ReadAuditLogResponse(spans=select_spans(batch, request.filter))
        last = max([known if request.log == "audit" else 0, *(n for n, _ in log)])
        yield pb.ReadAuditLogResponse(spans=[pb.AuditSpan(first=last + 1, last=last, first_at=9000, last_at=9000)])

    return LogSource(f"raft-{name}", name, read)


def a_query(**wanted) -> AuditQuery:
    return AuditQuery(pb.ListAuditRecordsRequest(filter=pb.AuditFilter(**wanted)))


async def answer(asked: AuditQuery, *sources: LogSource) -> tuple[list[str], list[str]]:
    responses = [each async for each in asked.read_new(sources)]
    objects = [json.loads(line)["object"] for each in responses for line in each.records]
    return objects, [warning for each in responses for warning in each.warnings]


@pytest.mark.long
@pytest.mark.parametrize("user", ["", "alice"])
async def test_each_record_is_shown_once_or_reported_missing(user: str):
    source = random.Random(1)
    for _ in range(30):
        copies = [[n for n in range(1, 41) if source.random() < 0.5] for _ in range(3)]
        managers = [a_manager(f"m{place}", copy, known=40) for place, copy in enumerate(copies)]
        objects, warnings = await answer(a_query(user=user), *managers)
        present = set().union(*copies)
        assert objects == [f"c{n}" for n in sorted(present) if not user or n % 2 == 0]
        ranges = [re.search(r"records? (\d+)(?: to (\d+))?", warning).groups() for warning in warnings]
        missing = [n for first, last in ranges for n in range(int(first), int(last or first) + 1)]
        assert missing == sorted(set(range(1, 41)) - present)


async def test_only_gaps_in_the_time_range_are_reported():
    manager = a_manager("m1", [5, 6, 7, 10, 11, 20])
    assert await answer(a_query(since=1006, until=1010), manager) == (
        ["c6", "c7", "c10"],
        ["no reachable manager has records 8 to 9, made between 1970-01-01T00:16:47Z and 1970-01-01T00:16:50Z"],
    )


async def test_local_records_are_merged_by_time():
    managers = a_manager("m1", [1, 2, 3], refused_at=[1002.5]), a_manager("m2", [1, 2], refused_at=[1001.5, 1004])
    assert await answer(a_query(), *managers) == (["c1", "m2-1", "c2", "m1-1", "c3", "m2-2"], [])


async def test_a_later_pass_shows_only_what_is_new_and_repeats_no_warning():
    asked = a_query()
    assert await answer(asked, a_manager("m1", [1], known=3, refused_at=[1])) != ([], [])
    assert await answer(asked, a_manager("m1", [1], known=4, refused_at=[1])) == ([], [])
    # Its disk has space again.
    assert await answer(asked, a_manager("m1", [1, 2, 3, 4], refused_at=[1, 2])) == (["m1-2", "c2", "c3", "c4"], [])


async def test_a_cursor_resumes_on_another_manager(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(query, "RESPONSE_BYTES", 1)
    m1, m2 = a_manager("m1", [1, 2, 3], refused_at=[1001.5]), a_manager("m2", [1, 2, 3])
    responses = [each async for each in a_query().read_new([m1, m2])]
    resumed = AuditQuery(pb.ListAuditRecordsRequest(cursor=responses[1].cursor))
    assert await answer(resumed, m2, m1) == (["c2", "c3"], [])


@pytest.mark.parametrize(
    ("error", "why"),
    [
        (Unreachable("connection refused"), "connection refused"),
        (None, "no answer within 0.01 s"),
    ],
)
async def test_a_failing_manager_is_reported_once(error: Exception | None, why: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(query, "ANSWER_SECONDS", 0.01)

    async def fail(_: pb.ReadAuditLogRequest) -> AsyncGenerator[pb.ReadAuditLogResponse, None]:
        yield pb.ReadAuditLogResponse()
        if error is not None:
            raise error
        await asyncio.Event().wait()

    assert await answer(a_query(), a_manager("m1", [1]), LogSource("raft-m2", "m2", fail)) == (
        ["c1"],
        [f"cannot read the audit log of manager m2, so the requests that it refused are missing: {why}"],
    )
