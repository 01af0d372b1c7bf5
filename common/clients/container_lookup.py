"""Resolve a name or id to a container on this node, for both the CLI and the Docker API.

The local container list resolves almost every reference. The managers are queried only when nothing matches, or when a
slot has no running container here, because its current task may be on another node.
"""

import os
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from pyswarm.common.concurrency.deferred_loop import ensure_event_loop
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.rules.names.container_references import container_candidate
from pyswarm.common.rules.names.reference_resolution import is_slot_reference, resolve, service_in
from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError
from pyswarm.proto.v1 import runtime_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.common.clients.task_lookup import TaskMatch

MANAGER_TIMEOUT_SECONDS: Final = 2.0
"""The timeout is short because commands on local containers must still work when the managers have no quorum."""
_ID: Final = re.compile(r"/?(?:[0-9a-z]{12,25}|[0-9a-f]{12,64})")
"""Matches an id, or a prefix that is at least as long as the short ids in tables."""

FindId = Callable[[str], Awaitable[str]]
FindTask = Callable[[str], Awaitable["TaskMatch | None"]]


class TaskNotHere(NotFound):
    """The reference names a task that has no container on this node."""

    def __init__(self, reference: str, match: "TaskMatch") -> None:
        state = match.task.state.name.lower()
        if not match.node_name:
            remedy = f"Task {match.name} is {state} and has no node: `pyswarm why {match.task.id}` shows the reason."
        else:
            remedy = (
                f"Task {match.name} is {state} on node {match.node_name}, and has no container here. Run the command "
                f"on that node once it has started, or `pyswarm service logs {match.task.id}` on a manager."
            )
        super().__init__(f"no such container: {reference}", remedy=remedy)
        self.task_id = match.task.id
        self.node_id = match.task.node_id


def may_name_task(reference: str) -> bool:
    """Whether a reference that matches no local container is worth looking up among the cluster's tasks."""
    return bool(service_in(reference) or _ID.fullmatch(reference))


async def lookup_container(
    reference: str, containers: Sequence[pb.Container], find_task: FindTask
) -> pb.Container | None:
    """Return the container, or None. Raises TaskNotHere, and InvalidArgument if the reference is ambiguous."""
    by_id, hostname = {container.id: container for container in containers}, os.uname().nodename
    candidate = resolve(reference, [container_candidate(container, hostname=hostname) for container in containers])
    local = by_id[candidate.id] if candidate else None
    if candidate is None and (own := _task_with_hostname(reference, containers)) is not None:
        return own
    if candidate is None:
        may_be_elsewhere = may_name_task(reference)
    else:
        is_running = by_id[candidate.id].state in (pb.CONTAINER_RUNNING, pb.CONTAINER_PAUSED)
        may_be_elsewhere = not is_running and is_slot_reference(reference, candidate)
    if not may_be_elsewhere or (match := await _lookup_task(reference, find_task)) is None:
        return local
    if match.task.id not in by_id:
        raise TaskNotHere(reference, match)
    return by_id[match.task.id]


async def resolve_before_and_since(filters: Filters, find_id: FindId) -> Filters:
    """Replace the names in a list's `before` and `since` filters by ids. Raises NotFound."""
    bounds = {key: [await find_id(name) for name in filters.values(key)] for key in ("before", "since")}
    return Filters({**filters.by_key, **{key: tuple(ids) for key, ids in bounds.items() if ids}})


async def add_current_ids(filters: Filters, key: str, find_id: FindId) -> Filters:
    """Resolve the task names in an event filter and add their ids, because events do not carry every form of a name."""
    for reference in filter(service_in, filters.values(key)):
        with suppress(NotFound, InvalidArgument):  # a past or future container can still match events by name
            filters = filters.with_value(key, await find_id(reference))
    return filters


def _task_with_hostname(hostname: str, containers: Sequence[pb.Container]) -> pb.Container | None:
    """Programs look their own container up by its host name, which for a persistent replica is not its id."""
    running = [container for container in containers if container.state == pb.CONTAINER_RUNNING]
    main_containers = [container for container in running if container.config.labels.get(TASK_LABEL) == container.id]
    named = [container for container in main_containers if container.config.hostname == hostname]
    return named[0] if len(named) == 1 else None


async def _lookup_task(reference: str, find_task: FindTask) -> "TaskMatch | None":
    await ensure_event_loop()
    from pyswarm.common.concurrency.timeouts import time_limit

    try:
        async with time_limit(MANAGER_TIMEOUT_SECONDS):
            return await find_task(reference)
    except InvalidArgument:
        raise
    except (SwarmError, TimeoutError):
        # There is no cluster or no quorum, or workers may not list tasks: fall back to the local match.
        return None
