"""Supervise a manager's loops, so that one that fails stops neither the others nor the manager.

A loop handles no errors of its own, except to isolate one object from the others (failures.py). The runner calls it
again after an error, so whatever must last for the whole term belongs to an object that is created outside the call.
See docs/contributing/decisions/leader-loops.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from pyswarm.common.backoff import Backoff
from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.failures import FORGET_SECONDS, TRANSIENT_ERRORS, FailureLog, LoopFailures, Work
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.watch import Overrun

log = get_logger(__name__)

T = TypeVar("T")

RETRY_SECONDS: Final = 0.5
RESTART: Final = Backoff(first_seconds=1.0, cap_seconds=30.0)


@dataclass(frozen=True)
class Loop:
    feature: str
    """The name in logs, alerts and metrics. Several loops may share it."""
    run: Callable[[LoopFailures], Awaitable[object]]
    """Runs until it is cancelled, or returns if nothing is left to do."""
    is_vital: bool = False
    """An unexpected error ends the manager, because the loop cannot start again from the store."""


async def run_loops(loops: Iterable[Loop], failure_log: FailureLog) -> None:
    """Run the loops until all have returned or the caller is cancelled. Raises only what a vital loop raises."""
    async with asyncio.TaskGroup() as group:
        for loop in loops:
            group.create_task(_supervise(loop, failure_log), name=loop.feature)


async def _supervise(loop: Loop, failure_log: FailureLog) -> None:
    restarts = 0
    with failure_log.of_loop(loop.feature) as failures:
        while True:
            started_at = failure_log.clock.monotonic()
            # In a task of its own, so that a loop that fails while it is cancelled does not undo the cancellation.
            async with asyncio.TaskGroup() as group:
                attempt = group.create_task(_run_once(loop, failures), name=loop.feature)
            if attempt.result():
                return
            if failure_log.clock.monotonic() - started_at > FORGET_SECONDS:
                restarts = 0
            await asyncio.sleep(RESTART.delay_seconds(restarts, jitter=0.5))
            restarts += 1


async def _run_once(loop: Loop, failures: LoopFailures) -> bool:
    """Return whether the loop has finished without an error."""
    try:
        await retry_transient(partial(loop.run, failures), loop.feature)
    except Exception as error:
        if loop.is_vital:
            raise
        failures.record(Work(), error)
        return False
    return True


async def retry_transient(call: Callable[[], Awaitable[T]], feature: str) -> T:
    """Return the result of `call`, repeating it after each transient error.

    The runner does this for every loop. A loop calls it only where a restart would lose work, such as a result that is
    not stored yet. If leadership is lost, the caller is cancelled soon.
    """
    while True:
        try:
            return await call()
        except Overrun:
            log.warning("fell behind the store; resyncing", feature=feature)
            await asyncio.sleep(0)
        except TRANSIENT_ERRORS as error:
            report = log.debug if isinstance(error, Conflict) else log.warning
            report("failed to write; retrying", feature=feature, reason=error.message)
            await asyncio.sleep(RETRY_SECONDS)
