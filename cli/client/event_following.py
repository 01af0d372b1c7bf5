"""Follow an event stream across daemon restarts and manager failover.

After a failure the stream is requested again from the last event on, and duplicates are dropped.
"""

from collections.abc import AsyncIterator, Callable
from typing import Protocol, TypeVar

from pyswarm.common.concurrency.retry import RECONNECT_IDLE, Retries
from pyswarm.proto.errors import Unavailable


class Event(Protocol):
    at: float

    def SerializeToString(self, *, deterministic: bool = ...) -> bytes: ...


E = TypeVar("E", bound=Event)


def _always(_: object) -> bool:
    return True


async def follow_events(
    ask: Callable[[float], AsyncIterator[E]], *, since: float, now: float, is_event: Callable[[E], bool] = _always
) -> AsyncIterator[E]:
    """Yield the events since the time `since` (0: only new events). `ask` opens the stream at a given time.

    Messages for which `is_event` is false are notices, and are not deduplicated. Raises Unavailable if reconnecting
    fails for too long.
    """
    retry, last_at, delivered = Retries(RECONNECT_IDLE), 0.0, set[bytes]()
    start = since
    while True:
        try:
            async for event in ask(start):
                retry.reset()
                if not is_event(event):
                    yield event
                    continue
                serialized = event.SerializeToString(deterministic=True)
                if event.at == last_at and serialized in delivered:
                    continue
                if event.at != last_at:
                    last_at, delivered = event.at, set()
                delivered.add(serialized)
                yield event
            return
        except Unavailable as error:
            await retry.wait_or_raise(error)
        start = last_at or since or now
