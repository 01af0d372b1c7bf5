"""Long decisions run in a thread and leave the event loop free; short ones run inline."""

import asyncio
import threading

import pytest

from pyswarm.manager.core.leader.offload import INLINE_TASKS_MAX, DecisionThread


async def test_the_event_loop_goes_on_while_a_long_decision_is_taken():
    offload = DecisionThread("decisions")
    may_end = threading.Event()
    deciding = asyncio.create_task(offload(lambda: may_end.wait(5), tasks=INLINE_TASKS_MAX + 1))
    await asyncio.sleep(0)
    may_end.set()  # by the loop, which is not held
    assert await deciding
    offload.close()


async def test_a_short_decision_runs_inline():
    offload = DecisionThread("decisions")
    assert await offload(threading.get_ident, tasks=INLINE_TASKS_MAX) == threading.get_ident()
    assert await offload(threading.get_ident, tasks=INLINE_TASKS_MAX + 1) != threading.get_ident()
    offload.close()


async def test_an_exception_in_the_thread_reaches_the_caller():
    offload = DecisionThread("decisions")
    with pytest.raises(ZeroDivisionError):
        await offload(lambda: 1 // 0, tasks=INLINE_TASKS_MAX + 1)
    offload.close()
