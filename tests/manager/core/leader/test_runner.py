"""The runner restarts loops, and the record of their failures is bounded and clears itself."""

import asyncio

import pytest
from lib.monitoring.notifier_cluster import LoopClock
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import FakeClock, a_service

from pyswarm.manager.core.leader.failures import FORGET_SECONDS, OBJECTS_MAX, FailureLog, LoopFailures, Work
from pyswarm.manager.core.leader.runner import RESTART, Loop, run_loops
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Overrun
from pyswarm.proto.errors import NotLeader, Unavailable

EMPTY = Snapshot.of(version=1)
CONFLICT = Conflict("service", "web", expected=1, found=2)


class Flaky:
    """Raises its errors from a task group, one in each call, and then runs for ever."""

    def __init__(self, *errors: Exception) -> None:
        self.errors, self.started_at = list(errors), list[float]()

    async def run(self, _failures: LoopFailures) -> None:
        self.started_at.append(asyncio.get_running_loop().time())
        if self.errors:
            raise self.errors.pop(0)
        await asyncio.Future[None]()

    async def run_in_group(self, failures: LoopFailures) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.run(failures))


@on_a_virtual_clock
async def test_a_failing_loop_restarts_with_backoff_and_its_failure_ends(caplog: pytest.LogCaptureFixture) -> None:
    failing, other, log = Flaky(*[KeyError("bug")] * 10), Flaky(), FailureLog(LoopClock())
    running = asyncio.create_task(run_loops([Loop("routes", failing.run_in_group), Loop("other", other.run)], log))
    await elapse(100)
    (failure,) = log.current(EMPTY)
    assert (failure.feature, "KeyError" in failure.cause) == ("routes", True)
    assert len([record for record in caplog.records if record.exc_info]) == 1
    await elapse(100 + FORGET_SECONDS)
    assert log.current(EMPTY) == []
    gaps = [later - earlier for earlier, later in zip(failing.started_at, failing.started_at[1:], strict=False)]
    assert gaps[0] <= RESTART.first_seconds < RESTART.cap_seconds / 2 <= gaps[-1] < FORGET_SECONDS
    assert (len(failing.started_at), len(other.started_at)) == (11, 1)
    running.cancel()


@on_a_virtual_clock
async def test_transient_errors_are_retried_and_are_no_failures() -> None:
    loop, log = Flaky(NotLeader(), Unavailable("no quorum"), CONFLICT, Overrun("behind")), FailureLog(LoopClock())
    running = asyncio.create_task(run_loops([Loop("dispatcher", loop.run, is_vital=True)], log))
    await elapse(2)
    assert (len(loop.started_at), log.current(EMPTY)) == (5, [])
    running.cancel()


async def test_the_failure_of_a_vital_loop_is_raised() -> None:
    loops = [Loop("dispatcher", Flaky(KeyError("bug")).run, is_vital=True), Loop("other", Flaky().run)]
    with pytest.raises(ExceptionGroup) as raised:
        await run_loops(loops, FailureLog(FakeClock()))
    assert raised.group_contains(KeyError)


@on_a_virtual_clock
async def test_a_loop_that_fails_while_it_is_cancelled_does_not_outlive_its_term() -> None:
    async def run(_failures: LoopFailures) -> None:
        try:
            await asyncio.Future[None]()
        finally:
            raise KeyError("bug")

    log = FailureLog(LoopClock())
    running = asyncio.create_task(run_loops([Loop("routes", run)], log))
    await elapse(1)
    running.cancel()
    await elapse(1)
    assert running.cancelled()
    assert log.current(EMPTY) == []


def test_the_failure_of_an_object_ends_with_the_same_work_or_with_the_object() -> None:
    log, snapshot = FailureLog(FakeClock()), Snapshot.of(a_service("web"), version=1)
    with log.of_loop("volumes") as failures:
        with failures.isolate("service", "web", step="labels"):
            raise KeyError("bug")
        with failures.isolate("service", "web", step="other"):
            pass
        assert [failure.work for failure in log.current(snapshot)] == [Work("service", "web", "labels")]
        assert log.current(EMPTY) == []
        with failures.isolate("service", "web", step="labels"):
            pass
        assert log.current(snapshot) == []


def test_the_record_is_bounded_and_has_room_for_the_loop_itself() -> None:
    failures = LoopFailures("volumes", FailureLog(FakeClock()))
    for number in range(OBJECTS_MAX + 5):
        failures.record(Work("volume", str(number)), Unavailable("bug"))
    failures.record(Work(), Unavailable("bug"))
    assert len(failures.recent()) == OBJECTS_MAX + 1


def test_a_conflict_skips_one_object_and_a_lost_quorum_ends_the_round() -> None:
    failures = LoopFailures("autoscaling", FailureLog(FakeClock()))
    with failures.isolate("service", "web"):
        raise CONFLICT
    with pytest.raises(Unavailable), failures.isolate("service", "web"):
        raise Unavailable("no quorum")
    assert failures.recent() == []
