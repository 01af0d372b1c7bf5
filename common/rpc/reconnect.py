"""Retry policy for commands that follow or wait, while no manager or local daemon is reachable."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TypeVar

from pyswarm.common.backoff import Backoff
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.proto.errors import Unavailable

T = TypeVar("T")

UNREACHABLE_SECONDS_MAX = 60.0
_RETRY = Backoff(0.2, 5.0)


class ReconnectPolicy:
    """The retry state of one request that is repeated whenever the connection is lost.

    Set `may_be_idle` for a stream that can be idle for days: a long-lived attempt then counts as a success.
    """

    def __init__(self, *, may_be_idle: bool = False) -> None:
        self._may_be_idle = may_be_idle
        self._attempted_at = SYSTEM_CLOCK.monotonic()
        self._lost_since: float | None = None
        self._attempt = 0

    def reset(self) -> None:
        self._lost_since, self._attempt = None, 0

    async def wait_or_raise(self, failure: Unavailable) -> None:
        """Wait before the next attempt. Raises `failure` if the peer has been unreachable for too long."""
        now = SYSTEM_CLOCK.monotonic()
        if self._may_be_idle and now - self._attempted_at > UNREACHABLE_SECONDS_MAX:
            self.reset()
        self._lost_since = now if self._lost_since is None else self._lost_since
        if now - self._lost_since > UNREACHABLE_SECONDS_MAX:
            raise failure
        await asyncio.sleep(_RETRY.delay_seconds(self._attempt, SYSTEM_ENTROPY.uniform(0.0, 1.0)))
        self._attempt += 1
        self._attempted_at = SYSTEM_CLOCK.monotonic()


async def retry_while_unavailable(wait: Callable[[], Awaitable[T]]) -> T:
    """Return the result of a long wait, which is retried when its daemon restarts. Raises Unavailable."""
    retry = ReconnectPolicy(may_be_idle=True)
    while True:
        try:
            return await wait()
        except Unavailable as failure:
            await retry.wait_or_raise(failure)


async def poll_reconnecting(
    read: Callable[[], Awaitable[T]],
    interval_seconds: Callable[[T], float],
    on_failure: Callable[[Unavailable], None] | None,
) -> AsyncIterator[T]:
    """Yield the results of `read`, which is retried once it has succeeded. Raises Unavailable."""
    result, retry = await read(), ReconnectPolicy()
    while True:
        yield result
        retry.reset()
        await asyncio.sleep(interval_seconds(result))
        while True:
            try:
                result = await read()
                break
            except Unavailable as error:
                if on_failure is not None:
                    on_failure(error)
                await retry.wait_or_raise(error)
