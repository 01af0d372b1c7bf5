"""Channel to this node's worker, which serves standalone containers and local networks on a unix socket."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from pyswarm.cli.client.local_only import require_local_node, require_own_runtime
from pyswarm.cli.client.local_socket import is_served
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.channel import accepts_connections, open_local_channel
from pyswarm.common.deferred_loop import ensure_event_loop
from pyswarm.proto.errors import Unavailable


@asynccontextmanager
async def worker_channel(settings: Settings) -> AsyncIterator[Any]:
    """Yield a channel to this node's worker, starting pyswarmd unless the worker and the runtime are both running.

    Raises Unavailable on timeout, and FailedPrecondition with --host.
    """
    require_local_node(settings)
    await have_served(settings, settings.paths.worker_socket, settings.paths.runtime_socket)
    async with open_local_channel(settings.paths.worker_socket) as channel:
        yield channel


async def have_served(settings: Settings, *sockets: Path) -> None:
    """Wait until these sockets of the node's daemons accept connections, starting pyswarmd if needed."""
    if _accept_connections(sockets):
        return
    require_own_runtime(settings)
    await ensure_event_loop()
    import asyncio

    from pyswarm.cli.client.daemon import START_TIMEOUT_SECONDS, ensure_running

    await ensure_running(settings)
    try:
        async with asyncio.timeout(START_TIMEOUT_SECONDS):
            # Poll: asyncio cannot wait for a socket file to appear without a file watch.
            while not _accept_connections(sockets):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    except TimeoutError as error:
        raise Unavailable(
            "this node's worker or its runtime is not running",
            remedy="Run `pyswarm info` for the cause. After an upgrade, restart pyswarmd.",
        ) from error


def _accept_connections(sockets: Sequence[Path]) -> bool:
    return all(is_served(socket) and accepts_connections(socket) for socket in sockets)
