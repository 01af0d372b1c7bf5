"""Read a container's log as `LogRecord` messages, with one line or a batch of lines in each."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.logs.drivers import details_of
from pyswarm.agent_runtime.container.logs.format import Line, UnterminatedLine
from pyswarm.agent_runtime.container.logs.reader import read_log
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


async def log_records(entry: Entry, request: pb.ReadLogsRequest, *, now: float) -> AsyncGenerator[pb.LogRecord]:
    """Yield the requested records. Raises FailedPrecondition if the log driver stores nothing locally."""
    details = details_of(entry.record)
    async with aclosing(_batches(entry, request, now=now)) as batches:
        async for lines in batches:
            if request.in_pieces:
                yield pb.LogRecord(pieces=[_log_piece_message(line) for line in lines], details=details)
                continue
            for line in lines:
                for timestamp, stream, data in line.split_lines():
                    yield pb.LogRecord(timestamp=timestamp, stream=stream, data=data, details=details)


def _log_piece_message(line: Line) -> types.LogLines:
    at, stream, data = line
    return types.LogLines(timestamp=at, stream=stream, data=data, unfinished=isinstance(line, UnterminatedLine))


def _batches(entry: Entry, request: pb.ReadLogsRequest, *, now: float) -> AsyncGenerator[list[Line]]:
    if entry.log is None:
        driver = entry.record.config.log_driver.name
        raise FailedPrecondition(
            f"configured logging driver does not support reading: {driver}",
            remedy="Read the logs at the driver's destination, or recreate the container with a "
            "log driver other than none, and without cache-disabled.",
        )
    seconds = max(0.0, request.until - now) if request.until else None
    return read_log(
        entry.log,
        follow=request.follow,
        tail=request.tail,
        since=request.since,
        until=request.until,
        seconds=seconds,
        joined=request.joined,
    )
