"""Client for the Usage service. `channel` is `ControlClient.channel`."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, Final

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import usage_pb2 as pb

_POLLS_PER_PERIOD: Final = 2
_MIN_POLL_SECONDS: Final = 0.1


async def get_usage(channel: Any, request: pb.GetUsageRequest) -> pb.GetUsageResponse:
    """Return the latest figures. Raises NotFound for an unknown name."""
    stub = service_stub(channel, pb, "Usage")
    response: pb.GetUsageResponse = await stub.GetUsage(request, timeout=CALL_TIMEOUT_SECONDS)
    return response


async def watch_usage(
    channel: Any, request: pb.GetUsageRequest, *, on_failure: Callable[[Unavailable], None] | None = None
) -> AsyncIterator[pb.GetUsageResponse]:
    """Yield the latest figures at once and then periodically, also across a change of leader.

    `on_failure` is called before each retry. Raises Unavailable when no leader has answered for a minute.
    """
    # Imported here: a single call works without asyncio, which is slow to import.
    from pyswarm.common.concurrency.retry import poll_reconnecting

    def interval_seconds(response: pb.GetUsageResponse) -> float:
        return max(response.period_seconds / _POLLS_PER_PERIOD, _MIN_POLL_SECONDS)

    async for response in poll_reconnecting(lambda: get_usage(channel, request), interval_seconds, on_failure):
        yield response


async def get_usage_history(
    channel: Any, *, services: Sequence[str] = (), nodes: Sequence[str] = (), max_points: int = 0
) -> pb.GetUsageHistoryResponse:
    """Return up to an hour of figures for at most 200 services and nodes. Missing values are NaN."""
    request = pb.GetUsageHistoryRequest(services=services, nodes=nodes, max_points=max_points)
    stub = service_stub(channel, pb, "Usage")
    response: pb.GetUsageHistoryResponse = await stub.GetUsageHistory(request, timeout=CALL_TIMEOUT_SECONDS)
    return response
