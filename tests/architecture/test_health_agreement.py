"""Everything that judges a service agrees on the same task histories. Callers may differ only in how long they wait."""

import math
from typing import NamedTuple

import pytest
from lib.managers.migration import with_attempts
from lib.routes.route_api import routed
from lib.specs.builders import a_revision, a_service_spec, a_task
from lib.worlds.alert_world import START, AlertWorld
from msgspec.structs import replace

from pyswarm.cli.dashboard.pages.status import service_status
from pyswarm.cli.dashboard.records import TaskCounts
from pyswarm.cli.library.waits.services import observations_of
from pyswarm.cli.metrics.exposition import render
from pyswarm.cli.records import ServiceRow, TaskList, row_with_status
from pyswarm.cli.view.services.service_rows import problem_lines, service_row
from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, Timers
from pyswarm.common.rules.convergence.service_state import state_of
from pyswarm.common.rules.convergence.verdict import evaluate
from pyswarm.common.rules.convergence.watch import UNCHECKED_SECONDS
from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.api.listing import ServiceListEncoder
from pyswarm.manager.api.overview.counts import TaskCounter
from pyswarm.manager.core.orchestrator.moves.drain import decide_moves
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.features.reboots.checks import degraded_service_ids
from pyswarm.manager.features.routes.task_pools import seconds_until_stable
from pyswarm.manager.store.store import Store
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.objects import Move, Task
from pyswarm.proto.model.routes import RouteOptions
from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import RestartCondition, TaskState
from pyswarm.proto.v1 import control_pb2, types_pb2

FAILED, COMPLETE = TaskState.FAILED, TaskState.COMPLETE


class History(NamedTuple):
    """One replica: tasks that each exited after 3 s, and then one that has been in `state` for `seconds`."""

    exits: tuple[TaskState, ...]
    state: TaskState | None
    seconds: float
    restart: RestartCondition = RestartCondition.ANY


HISTORIES = {
    "up for 10 s": (History((), TaskState.RUNNING, 10), "serving", "ready"),
    "1 failure; up for 10 s": (History((FAILED,), TaskState.RUNNING, 10), "serving", "restarted"),
    "4 exits with 0; up for 10 s": (History((COMPLETE,) * 4, TaskState.RUNNING, 10), "crash loop", "keeps-exiting"),
    "2 failures; up for 20 s": (History((FAILED,) * 2, TaskState.RUNNING, 20), "crash loop", "keeps-exiting"),
    "2 failures; up for 60 s": (History((FAILED,) * 2, TaskState.RUNNING, 60), "serving", "ready"),
    "4 failures; up for 120 s": (History((FAILED,) * 4, TaskState.RUNNING, 120), "serving", "unstable"),
    "3 failures; waiting": (History((FAILED,) * 3, TaskState.READY, 5), "crash loop", "keeps-exiting"),
    "starting for 20 s": (History((), TaskState.STARTING, 20), "starting", "starting"),
    "starting for 6 minutes": (History((), TaskState.STARTING, 360), "down", "start-overdue"),
    "no node for 20 s": (History((), TaskState.PENDING, 20), "down", "unschedulable"),
    "a step that succeeded": (History((COMPLETE,), None, 600, RestartCondition.NONE), "completed", "exited"),
    "a step that failed": (History((FAILED,), None, 600, RestartCondition.NONE), "down", "given-up"),
}  # fmt: skip

each_history = pytest.mark.parametrize(("history", "state", "reason"), HISTORIES.values(), ids=list(HISTORIES))


def world_with(history: History, *, is_routed: bool = False, replicas: int = 1) -> AlertWorld:
    world, spec = AlertWorld(), a_service_spec("web", replicas=replicas, restart=RestartPolicy(history.restart))
    world.remove("t0")
    if is_routed:
        endpoint = routed("shop_web", "shop.example", protocol="http").endpoint_spec
        routes = tuple(replace(route, options=RouteOptions(sticky=True)) for route in endpoint.routes)
        world.add_proxy(replace(spec, endpoint_spec=replace(endpoint, routes=routes)), nodes=1)
    else:
        world.change("web", spec=spec)
    world.put(a_revision(world.objects["web"]))
    last_at = START - history.seconds
    for attempt, state in enumerate(history.exits):
        at = last_at - 10 * (len(history.exits) - attempt)
        task = a_task(f"t{attempt}", node="w1", state=state, desired=TaskState.SHUTDOWN, since=at + 3, created_at=at)
        world.put(replace(task, attempt=attempt, status=replace(task.status, running_at=at)))
    if history.state is not None:
        node = "" if history.state is TaskState.PENDING else "w1"
        task = a_task("live", node=node, state=history.state, since=last_at, created_at=last_at)
        status = replace(task.status, running_at=last_at * (history.state is TaskState.RUNNING))
        world.put(replace(task, attempt=len(history.exits), status=status))
    world.put(*with_attempts(world.objects["web"], world.view.tasks_of_service("web")))
    return world


async def listed_row(world: AlertWorld) -> ServiceRow:
    request = control_pb2.ListServicesRequest(ids=["web"])
    encoder = ServiceListEncoder(Store())
    encoded = await encoder.encode(world.view, request, lambda each: each, rights=UNRESTRICTED, now=START)
    (status,) = control_pb2.ListServicesResponse.FromString(encoded).statuses
    return row_with_status(world.objects["web"], status, assessed_at=START)


def listed_tasks(world: AlertWorld) -> tuple[Task, ...]:
    return tuple(from_message(to_message(task, types_pb2.Task), Task) for task in world.view.tasks_of_service("web"))


async def observation(world: AlertWorld) -> Observation:
    """Return what a deploy reads from the managers."""
    return observations_of([await listed_row(world)], TaskList(listed_tasks(world), {}, {}, {}))["web"]


def is_problem(state: str, reason: str) -> bool:
    return state in ("crash loop", "down") or reason == "unstable"


def is_missing(state: str) -> bool:
    return state not in ("serving", "completed")


@each_history
async def test_service_ls(history: History, state: str, reason: str) -> None:
    world = world_with(history)
    row = await listed_row(world)
    assert (service_row(row)["State"], service_row(row)["Reason"]) == (state, reason)
    assert ("(1/1 completed)" in service_row(row)["Replicas"]) == (state == "completed")
    assert bool(problem_lines([row])) == is_problem(state, reason)


@each_history
async def test_up(history: History, state: str, reason: str) -> None:
    is_still_watched = history.state is TaskState.RUNNING and history.seconds < UNCHECKED_SECONDS
    before = state_of(await observation(world_with(history)))
    assert (before.health.state, before.health.reason) == (state, reason)
    assert before.is_settled == (not is_missing(state) and not is_still_watched)
    assert (before.has_completed, before.has_given_up) == (state == "completed", reason == "given-up")


@each_history
async def test_stack_deploy_and_the_service_commands(history: History, state: str, reason: str) -> None:
    observed = await observation(world_with(history))
    progress = evaluate(Goal("web", "web"), observed, Timers(stable_since=-math.inf), 0.0).progress
    is_plain_success = progress.outcome is Convergence.CONVERGED and not progress.warning
    assert is_plain_success != is_missing(state)
    assert progress.outcome is Convergence.FAILED or reason != "given-up"


@each_history
def test_why(history: History, state: str, reason: str) -> None:
    explanation = explain(world_with(history).view, "web", [], now=START)
    assert explanation.facts[0].startswith(f"{state} since ")
    assert ("--force" in " ".join(explanation.remedies)) == (reason == "given-up")


@each_history
async def test_the_dashboard(history: History, state: str, reason: str) -> None:
    world = world_with(history)
    row = await listed_row(world)
    assert TaskCounter(world.view, UNRESTRICTED, now=START).of_service(row.service)[1] == row.health
    status = service_status(row, TaskCounts())
    assert status.label.lower() == ("unstable" if reason == "unstable" else state)
    assert status.is_problem == is_problem(state, reason)


@each_history
async def test_metrics_and_alerts(history: History, state: str, reason: str) -> None:
    world = world_with(history)
    lines = render(await world.readings()).decode().splitlines()
    assert f'pyswarm_service_state{{reason="{reason}",service="web",stack="",state="{state}"}} 1.0' in lines
    assert f'pyswarm_service_replicas_missing{{service="web",stack=""}} {is_missing(state):.1f}' in lines
    rules = {alert.rule for alert in await world.detect()}
    assert ("PyswarmReplicasMissing" in rules) == is_missing(state)
    assert ("PyswarmTasksFailing" in rules) == (reason == "unstable")


@pytest.mark.long
@each_history
async def test_routes(history: History, state: str, reason: str) -> None:
    world = world_with(history, is_routed=True)
    (report,) = (await world.readings()).routes.routes
    assert bool(report.outage) == (state != "serving")
    is_kept_out_of_the_pool = seconds_until_stable(world.view, now=START) is not None
    assert is_kept_out_of_the_pool == (state == "crash loop" and history.state is TaskState.RUNNING)


@each_history
def test_a_rolling_reboot(history: History, state: str, reason: str) -> None:
    is_excused = degraded_service_ids(world_with(history).view, now=START) == ("web",)
    assert is_excused == (state in ("crash loop", "down") and reason != "given-up")


@each_history
def test_the_move_of_another_replica(history: History, state: str, reason: str) -> None:
    world = world_with(history, replicas=2)
    world.put(replace(a_task("other", slot=2, node="m1"), move=Move("to rebalance", START)))
    service = world.objects["web"]
    step = decide_moves(world.view, service, slots_of(service, world.view.tasks_of_service("web")), now=START)
    assert bool(step.replace) != is_missing(state)
