"""The pool is reported soon after a boot, because advice to restore rests on the previous report until then."""

import asyncio
from types import SimpleNamespace

from lib.sim.virtual_time import let_time_pass, on_a_virtual_clock

from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.worker.volumes.replication.reporter import REPORT_SECONDS, PoolReporter


@on_a_virtual_clock
async def test_a_failed_report_is_repeated_long_before_the_next_regular_one():
    failures, reports = [Unavailable("the runtime is starting")], []

    async def inspect(_: pb.InspectPoolRequest) -> pb.PoolReport:
        if failures:
            raise failures.pop()
        return pb.PoolReport()

    async def send(report: pb.PoolReport) -> None:
        reports.append(report)

    reporter = asyncio.create_task(PoolReporter(SimpleNamespace(InspectPool=inspect), send).run())
    await let_time_pass(REPORT_SECONDS / 5)
    reporter.cancel()
    assert len(reports) == 1
