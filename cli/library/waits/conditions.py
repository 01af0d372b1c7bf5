"""Wait for a condition in the cluster: check it once a watch is established, and again after each change.

A lost connection is reopened, with backoff, until a deadline.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.common.concurrency.retry import RECONNECT, Retries
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.proto.errors import SwarmError, Unavailable

CHECK_GAP_SECONDS = 0.2
"""Minimum time between two checks, so that a burst of commits does not become a burst of reads."""

POLL_SECONDS = 0.5


class WorkInProgress:
    """Work that must be polled, because the watch does not report it. The managers enforce its deadline."""


class RemainingWork(Struct, frozen=True):
    """The amount of work left. `error` is raised if `count` does not fall for `limit_seconds`, unless that is None."""

    count: int
    limit_seconds: float | None
    error: SwarmError


async def wait_until(
    client: ControlClient,
    check: Callable[[], Awaitable[RemainingWork | WorkInProgress | None]],
    *,
    kinds: Sequence[str],
    should_poll: Callable[[], bool] = lambda: False,
) -> None:
    """Return once `check()` returns None. Raises its error, or Unavailable when no manager answers for too long.

    `should_poll` says whether the result also depends on objects that cannot be watched.
    """
    retry = Retries(RECONNECT)
    now = asyncio.get_running_loop().time
    min_count: int | None = None
    progressed_at = now()
    while True:
        try:
            # A new watch sends an event immediately, so a timeout causes one more check before giving up.
            async with time_limit(None) as timeout:
                async for _ in client.watch(kinds=kinds):
                    timeout.reschedule(None)
                    while isinstance(remaining := await check(), WorkInProgress):
                        min_count = None
                        retry.reset()
                        await asyncio.sleep(POLL_SECONDS)
                    if remaining is None:
                        return
                    retry.reset()
                    if min_count is None or remaining.count < min_count:
                        min_count, progressed_at = remaining.count, now()
                    if remaining.limit_seconds is not None:
                        if now() >= progressed_at + remaining.limit_seconds:
                            break
                        timeout.reschedule(progressed_at + remaining.limit_seconds)
                    if should_poll():
                        timeout.reschedule(now() + POLL_SECONDS)
                    await asyncio.sleep(CHECK_GAP_SECONDS)
                else:
                    raise Unavailable("the manager stopped sending progress updates")
        except TimeoutError:
            if not timeout.expired():
                raise
        except Unavailable as failure:
            await retry.wait_or_raise(failure)
        else:
            raise remaining.error
