"""Ask the proxy's tasks which files they have loaded, and what they have counted.

The leader asks only for a client or to detect problems. It reaches HAProxy's loopback port through the relay, as a port
forward does, so every agent that can run the proxy supports this.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.api.relay.targets import is_down
from pyswarm.manager.core.tasks.managed_objects import proxy_service
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.haproxy import statistics
from pyswarm.manager.features.routes.proxy_plan import plan_proxy
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.route_traffic import ProxyTaskStatus, RouteTraffic
from pyswarm.proto.model.states import TaskState

TIMEOUT_SECONDS: Final = 2.0

OUTDATED_SECONDS: Final = 10.0
"""How long a task may take to load new files before that is a problem. It normally takes up to 2 s."""

_HANDOVER_SECONDS: Final = 0.2
"""Normally enough for the previous HAProxy process to pass on its counters. Otherwise the task reports no traffic."""

_CONCURRENT_QUERIES_MAX: Final = 16
"""Well below the relay's limit on one user's streams."""

_UNPLANNED: Final = "none"
"""No task has this generation."""

QueryPort = Callable[[Task, int, bytes], Awaitable[bytes]]
"""Sends a request to a TCP port inside a task, and returns the response."""


class ProxyReport(NamedTuple):
    status: ProxyTaskStatus
    traffic: Mapping[str, RouteTraffic] | None = None
    """By route id, for the routes that have had a request. None if the task did not report it."""


async def ask_proxies(
    snapshot: Snapshot, query: QueryPort, *, with_traffic: bool, now: float, tasks: Sequence[Task] | None = None
) -> list[ProxyReport]:
    """Return a report for each of `tasks`, by default all that may be serving requests, within `TIMEOUT_SECONDS`."""
    deadline, slots = asyncio.get_running_loop().time() + TIMEOUT_SECONDS, asyncio.Semaphore(_CONCURRENT_QUERIES_MAX)
    command = statistics.TRAFFIC_COMMAND if with_traffic else statistics.INFO_COMMAND

    async def ask(task: Task) -> ProxyReport:
        if is_down(snapshot.node(task.node_id)):
            return ProxyReport(task_status(snapshot, task, error="the node is down", now=now))
        try:
            async with asyncio.timeout_at(deadline), slots:
                response = await query(task, statistics.COMMAND_PORT, command)
                if with_traffic and statistics.has_just_started(response):
                    await asyncio.sleep(_HANDOVER_SECONDS)
                    response = await query(task, statistics.COMMAND_PORT, command)
        except (SwarmError, TimeoutError) as error:
            cause = error.message if isinstance(error, SwarmError) else f"no response within {TIMEOUT_SECONDS:g} s"
            return ProxyReport(task_status(snapshot, task, error=cause, now=now))
        if not (generation := statistics.parse_generation(response)):
            return ProxyReport(task_status(snapshot, task, error="HAProxy closed the connection", now=now))
        traffic = await asyncio.to_thread(statistics.parse_traffic, response, task.id) if with_traffic else None
        return ProxyReport(task_status(snapshot, task, generation=generation, now=now), traffic)

    tasks = serving_tasks(snapshot) if tasks is None else tasks
    reports = await asyncio.gather(*map(ask, tasks))
    # A task that is starting counts once HAProxy runs: it may have started with older files.
    return [r for task, r in zip(tasks, reports, strict=True) if task.state is TaskState.RUNNING or not r.status.error]


def serving_tasks(snapshot: Snapshot) -> list[Task]:
    """A stopping task takes no new connections, but one on a lost node has not learned that it should stop."""
    proxy = proxy_service(snapshot)
    return [
        task
        for task in (snapshot.tasks_of_service(proxy.id) if proxy is not None else ())
        if task.state in (TaskState.STARTING, TaskState.RUNNING)
        and (node := snapshot.node(task.node_id)) is not None
        and (task.desired_state <= TaskState.RUNNING or is_down(node))
    ]


def task_status(
    snapshot: Snapshot, task: Task, *, generation: str = "", error: str = "", now: float
) -> ProxyTaskStatus:
    node, proxy = snapshot.node(task.node_id), proxy_service(snapshot)
    assert node is not None
    assert proxy is not None
    is_overdue = (
        task.state is TaskState.RUNNING and now - max(proxy.updated_at, task.status.running_at) > OUTDATED_SECONDS
    )
    is_outdated = is_overdue and generation not in ("", _generation(snapshot))
    return ProxyTaskStatus(task.id, node_name(node), generation, error, is_down(node), is_outdated)


def wanted_generation(snapshot: Snapshot, new_id: Callable[[], str], *, now: float) -> str:
    """Return the generation of the files for this snapshot, which the leader's loop may not have written yet."""
    try:
        plan = plan_proxy(snapshot, new_id=new_id, now=now)
    except SwarmError:
        return _UNPLANNED  # `proxy_problem` has the cause
    planned = snapshot.with_changes((*plan.preparation, *plan.service), version=snapshot.version + 1)
    return _generation(planned) or _UNPLANNED


def _generation(snapshot: Snapshot) -> str:
    return proxy_files(snapshot).get("generation", b"").decode().strip()
