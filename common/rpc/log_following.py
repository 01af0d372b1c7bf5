"""Follow task logs across leader changes, which end the log stream.

The stream is then requested again from shortly before the newest line, and duplicates are dropped.
"""

from collections.abc import AsyncIterator, Callable

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.retry import RECONNECT_IDLE, Retries
from pyswarm.common.rules.tasks.log_deduplication import LogDeduplicator, is_notice
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions

OVERLAP_SECONDS = 10.0
"""How far the lines of one node may lag behind those of another without being lost."""

OpenLogStream = Callable[[LogOptions], AsyncIterator[LogMessage]]


async def follow_logs(open_stream: OpenLogStream, options: LogOptions) -> AsyncIterator[LogMessage]:
    """Yield lines and notes until the service is removed. Raises Unavailable after a long outage of the managers."""
    deduplicator, policy = LogDeduplicator(), Retries(RECONNECT_IDLE)
    request, has_started, started_at = options, False, SYSTEM_CLOCK.now()
    while True:
        try:
            async for message in open_stream(request):
                policy.reset()
                has_started = True
                new_lines = message if is_notice(message) else deduplicator.filter_new(message)
                if new_lines is not None:
                    yield new_lines
            return
        except NotFound:
            if not has_started:
                raise
            return  # the service was removed meanwhile
        except Unavailable as error:
            await policy.wait_or_raise(error)
        # With tail=0 and no line received yet, the client still wants the lines written during the outage.
        if deduplicator.latest or options.tail == 0:
            deduplicator.restart()
            request = LogOptions()
            request.CopyFrom(options)
            resume_at = deduplicator.latest - OVERLAP_SECONDS if deduplicator.latest else started_at
            request.tail, request.since = -1, max(options.since, resume_at)
