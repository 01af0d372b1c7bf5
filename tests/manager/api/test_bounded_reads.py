"""A read-only request does bounded work, ends with its client, and leaves threads for other callers."""

import asyncio
import threading

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, AccessApi, in_stack, stack_request
from msgspec.structs import replace

from pyswarm.manager.api import caller
from pyswarm.manager.api.control import stacks
from pyswarm.manager.api.explain import preview
from pyswarm.proto.model.spec import Autoscale, ReplicatedJob, ServiceMode, ServiceSpec

MANY = 1_000_000


@pytest.fixture(autouse=True)
def small_previews(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(preview, "NEW_TASKS_MAX", 50)


@pytest.mark.parametrize(
    "spec",
    [
        in_stack("shop_web", replicas=MANY),
        replace(in_stack("shop_web"), mode=ServiceMode(replicated_job=ReplicatedJob(0, MANY))),
        replace(in_stack("shop_web"), autoscale=Autoscale(MANY, MANY, nano_cpus=10**8)),
    ],
)
async def test_a_plan_simulates_a_part_of_a_huge_service_and_all_of_a_small_one(spec: ServiceSpec) -> None:
    api = await AccessApi.start()
    plan = await api.control.PlanStack(stack_request("shop", spec, in_stack("shop_db", replicas=3)), None)
    assert {service.change.name: len(service.tasks) for service in plan.services} == {"shop_web": 47, "shop_db": 3}
    (warning,) = plan.warnings
    assert "service shop_web: the plan leaves out its last 999,953 replicas" in warning


async def test_a_plan_that_takes_too_long_has_the_changes_without_their_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stacks, "FORECAST_SECONDS", -1.0)
    plan = await (await AccessApi.start()).control.PlanStack(stack_request("shop", in_stack("shop_web")), None)
    assert [(service.change.action, len(service.tasks)) for service in plan.services] == [("created", 0)]
    assert "too large" in plan.warnings[0]


async def test_a_plan_stops_when_its_client_has_left(monkeypatch: pytest.MonkeyPatch) -> None:
    api, has_left, rounds = await AccessApi.start(), threading.Event(), []
    loop, started, schedule = asyncio.get_running_loop(), asyncio.Event(), preview.schedule

    def slow_schedule(*args, **kwargs):
        rounds.append(1)
        loop.call_soon_threadsafe(started.set)
        assert has_left.wait(10)
        return schedule(*args, **kwargs)

    monkeypatch.setattr(preview, "schedule", slow_schedule)
    call = asyncio.create_task(api.control.PlanStack(stack_request("shop", in_stack("shop_web")), None))
    await started.wait()
    call.cancel()
    await asyncio.wait([call])
    has_left.set()
    await loop.shutdown_default_executor()
    assert len(rounds) == 1


async def test_a_users_abandoned_reads_keep_only_that_users_threads() -> None:
    api, release, started = await AccessApi.start(), threading.Event(), threading.Semaphore(0)
    runs = []

    def block() -> None:
        runs.append(1)
        started.release()
        assert release.wait(10)

    api.act_as(SHOP_OPERATOR)
    for attempt in range(3):
        calls = [asyncio.create_task(caller.in_callers_thread(block)) for _ in range(20)]
        for _ in range(caller.THREADS_PER_USER if attempt == 0 else 0):
            assert await asyncio.to_thread(started.acquire, timeout=10)
        await asyncio.to_thread(int)
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
    api.act_as(OPERATOR)
    assert await caller.in_callers_thread(len, runs) == caller.THREADS_PER_USER
    release.set()


async def test_a_plan_simulates_only_the_first_batches_of_a_long_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(preview, "JOB_BATCHES_MAX", 5)
    job = replace(in_stack("shop_job"), mode=ServiceMode(replicated_job=ReplicatedJob(2, MANY)))
    plan = await (await AccessApi.start()).control.PlanStack(stack_request("shop", job), None)
    assert len(plan.services[0].tasks) == 10
