"""Group commit: batch concurrent writes into one Raft entry, which costs about the same at any size.

An entry costs three managers a round of messages and an fsync each, while one more write in it costs almost nothing. A
write that finds few others in flight is proposed at once. Otherwise it waits until those have finished, and is proposed
together with all writes that are waiting by then.

After a large batch, the next one waits for the same callers to write again. They return one by one, a few tenths of a
millisecond apart, so the first would otherwise get an entry of its own. The wait ends when as many writes have arrived
as were answered, or when none has arrived for a while. (PostgreSQL: `commit_siblings` and `commit_delay`.)
"""

import asyncio
from typing import Final

UNBATCHED_WRITES_MAX: Final = 2
"""With fewer writes in flight, a new one is proposed at once: two entries may be in flight together."""

BATCH_SIZE_MIN: Final = 3
"""After a batch of at least this size, the next batch waits for the same callers. With fewer callers, waiting would
cost more time than it saves.
"""

QUIET_SECONDS: Final = 0.016
"""A batch is complete when no write has arrived for this long. Callers that share two busy CPUs with three managers
arrive in bursts; with 2 ms, an entry would carry only a fifth of them.
"""

BATCH_WINDOW_SECONDS: Final = 0.1
"""How long after one batch the next may collect writes. Sixteen callers need 10 ms to return on an idle machine and 60
ms on a busy one, where small entries cost the most.
"""


class GroupCommit:
    """Used on one event loop: `await enter()`, propose, `finish()`."""

    def __init__(self) -> None:
        self._in_flight = 0
        self._is_batch_open = False
        """A batch was released in this loop iteration; a write that arrives in it joins the batch."""
        self._waiting: list[asyncio.Future[None]] = []
        self._last_arrival_at = 0.0
        """When the latest write began to wait, by the loop's clock."""
        self._batching_until = 0.0
        """The next batch may collect writes until then."""
        self._expected_writes = 0
        """The number of callers from the last batch that have been answered and have not written again."""
        self._timer: asyncio.TimerHandle | None = None

    async def enter(self, deadline: float) -> None:
        """Return when the write may be proposed; `finish` must follow then. Raises TimeoutError at `deadline`."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        self._expected_writes = max(0, self._expected_writes - 1)
        # Queue behind waiting writes: a steady trickle that always found a free slot would starve them.
        may_skip_batching = self._in_flight < UNBATCHED_WRITES_MAX and not self._waiting and now >= self._batching_until
        if self._is_batch_open or may_skip_batching:
            self._in_flight += 1
            self._open_batch()
            return
        released: asyncio.Future[None] = loop.create_future()
        self._waiting.append(released)
        self._last_arrival_at = now
        self._release_if_ready()
        try:
            async with asyncio.timeout_at(deadline):
                await released
        except BaseException:
            if released.done() and not released.cancelled():
                # Released, but cancelled before it was proposed: it already counts as in flight.
                self.finish()
            elif released in self._waiting:
                self._waiting.remove(released)
            raise

    def finish(self) -> None:
        """Mark a write as finished, whether or not its outcome is known."""
        self._in_flight -= 1
        if asyncio.get_running_loop().time() < self._batching_until:
            self._expected_writes += 1
        self._release_if_ready()

    def _release_if_ready(self) -> None:
        """Release the waiting writes if none are in flight. If more are expected, set a timer instead."""
        if self._in_flight or not self._waiting:
            return
        loop = asyncio.get_running_loop()
        now = loop.time()
        ready_at = min(self._batching_until, self._last_arrival_at + QUIET_SECONDS)
        if not self._expected_writes or now >= ready_at:
            self._release(now)
        elif self._timer is None:
            # The timer is not reset by each arrival, which would create one timer per write.
            self._timer = loop.call_at(ready_at, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._release_if_ready()

    def _release(self, now: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        # Callers that have not returned yet count towards the batch size.
        late = self._expected_writes if now < self._batching_until else 0
        self._expected_writes = 0
        waiting, self._waiting = self._waiting, []
        for released in waiting:
            if not released.done():
                self._in_flight += 1
                released.set_result(None)
        self._batching_until = now + BATCH_WINDOW_SECONDS if self._in_flight + late >= BATCH_SIZE_MIN else 0.0
        if self._in_flight:
            self._open_batch()

    def _open_batch(self) -> None:
        if not self._is_batch_open:
            self._is_batch_open = True
            asyncio.get_running_loop().call_soon(self._close_batch)

    def _close_batch(self) -> None:
        self._is_batch_open = False
