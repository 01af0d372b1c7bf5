"""Group commit: writes that arrive while others are in flight are released together; only large batches
wait for more.
"""

import asyncio
from collections.abc import Callable

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.manager.store.group_commit import (
    BATCH_SIZE_MIN,
    BATCH_WINDOW_SECONDS,
    QUIET_SECONDS,
    UNBATCHED_WRITES_MAX,
    GroupCommit,
)

SOON = 10.0


class WriteTracker:
    """The released, in-flight writes by name; `end` completes one."""

    def __init__(self) -> None:
        self.departures = GroupCommit()
        self.now = asyncio.get_running_loop().time()
        self.under_way: dict[str, asyncio.Event] = {}
        self.tasks: dict[str, asyncio.Task[None]] = {}

    async def begin(self, *names: str, seconds: float = SOON) -> None:
        """Let writes begin in one step of the loop, and let it run on."""
        for name in names:
            self.tasks[name] = asyncio.create_task(self._write(name, seconds))
        await self._settle()

    async def _write(self, name: str, seconds: float) -> None:
        await self.departures.enter(asyncio.get_running_loop().time() + seconds)
        try:
            self.under_way[name] = asyncio.Event()
            await self.under_way[name].wait()
        finally:
            self.under_way.pop(name, None)
            self.departures.finish()

    async def end(self, *names: str) -> None:
        for name in names:
            self.under_way[name].set()
        await self._settle()

    async def give_up(self, name: str) -> None:
        self.tasks[name].cancel()
        await self._settle()

    async def wait(self, seconds: float) -> None:
        """Let time pass; it stands still otherwise."""
        self.now += seconds
        await self._settle()

    @staticmethod
    async def _settle() -> None:
        for _ in range(8):
            await asyncio.sleep(0)


@pytest.fixture
async def tracker(monkeypatch: pytest.MonkeyPatch) -> WriteTracker:
    tracker = WriteTracker()
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: tracker.now)
    return tracker


@pytest.fixture
async def loaded(tracker: WriteTracker) -> WriteTracker:
    """The most writes that are released without waiting are in flight, and `w1` and `w2` are waiting."""
    for number in range(UNBATCHED_WRITES_MAX):
        await tracker.begin(f"alone{number}")
    await tracker.begin("w1", "w2")
    assert set(tracker.under_way) == {f"alone{number}" for number in range(UNBATCHED_WRITES_MAX)}
    return tracker


async def test_a_write_is_released_at_once_when_few_are_in_flight(tracker: WriteTracker):
    for number in range(UNBATCHED_WRITES_MAX):
        await tracker.begin(f"alone{number}")
        assert f"alone{number}" in tracker.under_way


async def test_writes_of_one_loop_iteration_are_released_together(tracker: WriteTracker):
    await tracker.begin(*(f"w{number}" for number in range(50)))
    assert len(tracker.under_way) == 50
    await tracker.begin("late")
    assert "late" not in tracker.under_way


async def test_waiting_writes_are_released_together_when_earlier_ones_end(loaded: WriteTracker):
    await loaded.end("alone0")
    assert set(loaded.under_way) == {"alone1"}
    await loaded.end("alone1")
    assert set(loaded.under_way) == {"w1", "w2"}
    await loaded.begin("w3")
    await loaded.end("w1")
    assert set(loaded.under_way) == {"w2"}
    await loaded.end("w2")
    assert set(loaded.under_way) == {"w3"}


@pytest.fixture
async def crowd(loaded: WriteTracker) -> WriteTracker:
    """A large batch (CROWD_MIN writes that waited for each other) is in flight."""
    names = [f"c{number}" for number in range(BATCH_SIZE_MIN - 2)]
    await loaded.begin(*names)
    await loaded.end(*loaded.under_way)
    assert set(loaded.under_way) == {"w1", "w2", *names}
    return loaded


async def test_the_next_batch_is_released_when_all_callers_have_returned(crowd: WriteTracker):
    answered = list(crowd.under_way)
    await crowd.end(*answered)
    for number, _ in enumerate(answered):
        assert not crowd.under_way
        await crowd.begin(f"again{number}")
        await crowd.wait(QUIET_SECONDS * 0.75)
    assert set(crowd.under_way) == {f"again{number}" for number, _ in enumerate(answered)}


async def test_a_batch_with_a_missing_caller_is_released_after_the_quiet_period(crowd: WriteTracker):
    answered = list(crowd.under_way)
    await crowd.end(*answered)
    names = [f"again{number}" for number, _ in enumerate(answered[1:])]
    for name in names:
        await crowd.begin(name)
        await crowd.wait(QUIET_SECONDS * 0.75)
        assert not crowd.under_way
    await crowd.wait(QUIET_SECONDS * 0.5)
    assert set(crowd.under_way) == set(names)


async def test_writes_that_arrived_meanwhile_join_the_returning_callers(crowd: WriteTracker):
    answered = list(crowd.under_way)
    await crowd.begin("new0", "new1", "new2")
    await crowd.wait(QUIET_SECONDS * 0.75)
    await crowd.end(*answered)
    names = [f"again{number}" for number, _ in enumerate(answered)]
    for name in names:
        assert not crowd.under_way
        await crowd.begin(name)
    assert set(crowd.under_way) == {"new0", "new1", "new2", *names}


async def test_callers_that_do_not_return_do_not_hold_back_waiting_writes(crowd: WriteTracker):
    await crowd.begin("new0", "new1", "new2")
    await crowd.wait(QUIET_SECONDS * 1.5)
    await crowd.end(*crowd.under_way)
    assert set(crowd.under_way) == {"new0", "new1", "new2"}


async def test_a_batch_stays_large_when_only_few_callers_were_quick(crowd: WriteTracker):
    await crowd.end(*crowd.under_way)
    await crowd.begin("quick")
    await crowd.wait(QUIET_SECONDS)
    assert set(crowd.under_way) == {"quick"}
    await crowd.begin("late0", "late1")
    await crowd.end("quick")
    assert not crowd.under_way
    await crowd.begin("quick again")
    assert set(crowd.under_way) == {"late0", "late1", "quick again"}


async def test_a_batch_that_never_pauses_or_completes_is_still_released(loaded: WriteTracker):
    names = [f"c{number}" for number in range(20)]
    await loaded.begin(*names)
    await loaded.end(*loaded.under_way)
    await loaded.end(*loaded.under_way)
    step = QUIET_SECONDS * 0.75
    needed = int(BATCH_WINDOW_SECONDS / step)
    for number in range(needed):
        await loaded.begin(f"again{number}")
        await loaded.wait(step)
        assert not loaded.under_way
    await loaded.begin("last")
    await loaded.wait(step)
    assert len(loaded.under_way) == needed + 1


async def test_a_write_after_the_callers_have_gone_does_not_wait(crowd: WriteTracker):
    await crowd.end(*crowd.under_way)
    await crowd.wait(BATCH_WINDOW_SECONDS)
    await crowd.begin("alone")
    assert set(crowd.under_way) == {"alone"}


async def test_the_remaining_callers_of_a_large_batch_wait_only_once(crowd: WriteTracker):
    await crowd.end(*crowd.under_way)
    await crowd.begin("alone")
    assert not crowd.under_way
    await crowd.wait(QUIET_SECONDS)
    await crowd.end("alone")
    await crowd.begin("next")
    assert set(crowd.under_way) == {"next"}


async def test_a_write_cancelled_while_its_batch_collects_blocks_no_other(crowd: WriteTracker):
    await crowd.end(*crowd.under_way)
    await crowd.begin("again0", "again1")
    await crowd.give_up("again0")
    await crowd.wait(QUIET_SECONDS)
    assert set(crowd.under_way) == {"again1"}
    await crowd.end("again1")
    await crowd.begin("next")
    assert set(crowd.under_way) == {"next"}


async def test_waiting_has_a_deadline_and_leaves_nothing_behind(tracker: WriteTracker):
    await tracker.begin("a", "b", "c")
    await tracker.begin("late", seconds=0.0)
    with pytest.raises(TimeoutError):
        await tracker.tasks["late"]
    await tracker.end("a", "b", "c")
    await tracker.begin("next")
    assert set(tracker.under_way) == {"next"}


@pytest.mark.parametrize(
    "when",
    [lambda tracker: None, lambda tracker: [event.set() for event in tracker.under_way.values()]],
    ids=["while it waits", "as it is called"],
)
async def test_a_cancelled_write_blocks_no_other(loaded: WriteTracker, when: Callable[[WriteTracker], object]):
    when(loaded)
    await loaded.give_up("w1")
    await loaded.end(*set(loaded.under_way) - {"w2"})
    assert set(loaded.under_way) == {"w2"}
    await loaded.end("w2")
    await loaded.begin("next")
    assert set(loaded.under_way) == {"next"}
    assert loaded.tasks["w1"].cancelled()


async def test_a_write_released_and_cancelled_in_one_iteration_no_longer_counts():
    departures, deadline = GroupCommit(), asyncio.get_running_loop().time() + SOON
    for _ in range(UNBATCHED_WRITES_MAX):
        await departures.enter(deadline)
    await asyncio.sleep(0)
    called = asyncio.create_task(departures.enter(deadline))
    await asyncio.sleep(0)
    for _ in range(UNBATCHED_WRITES_MAX):
        departures.finish()
    called.cancel()
    with pytest.raises(asyncio.CancelledError):
        await called
    for _ in range(UNBATCHED_WRITES_MAX):
        await asyncio.wait_for(departures.enter(deadline), TIMEOUT_SECONDS)
        await asyncio.sleep(0)
