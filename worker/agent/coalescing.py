"""Coalesce concurrent requests for the same work: each caller gets the result of a run that began after its call."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class Coalescer(Generic[T]):
    """Runs `work` one at a time. Callers that arrive during a run share the next one, since the current one may have
    missed their change. If the caller that started a run is cancelled, the run ends and the next caller starts another.
    """

    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        self._work = work
        self._lock = asyncio.Lock()
        self._runs_started = 0
        self._last: tuple[int, T | None, Exception | None] = (0, None, None)

    async def outcome(self) -> T:
        """Return the result, or raise the error, of a run that began after this call."""
        min_run_number = self._runs_started + 1
        async with self._lock:
            if self._last[0] < min_run_number:
                self._last = await self._run_once()
        _, result, failure = self._last
        if failure is not None:
            raise failure
        return result  # type: ignore[return-value]  # None only if that is what the work returns

    async def _run_once(self) -> tuple[int, T | None, Exception | None]:
        self._runs_started += 1
        number = self._runs_started
        try:
            return number, await self._work(), None
        except Exception as failure:  # noqa: BLE001 - re-raised to every caller that shares this run
            return number, None, failure
