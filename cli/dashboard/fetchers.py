"""Poll or stream the result of each kind of `Query`. subscriptions.py starts and stops these fetchers."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import asdict

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.client.event_following import follow_events
from pyswarm.cli.client.monitoring.alerts import list_alerts
from pyswarm.cli.client.monitoring.overview import get_restriction, list_cluster_images, list_task_page
from pyswarm.cli.client.monitoring.usage import get_usage_history, watch_usage
from pyswarm.cli.client.networking.networks import NetworksClient
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.client.nodes.node_loss import single_points
from pyswarm.cli.client.security.audit import list_audit_records
from pyswarm.cli.client.storage.backup_overview import read_backup_overview
from pyswarm.cli.client.storage.node_storage import query_nodes
from pyswarm.cli.dashboard import records
from pyswarm.cli.dashboard.log_lines import segments_of
from pyswarm.cli.dashboard.mirror import Mirror, error_text, pause_after
from pyswarm.cli.dashboard.pages import audit
from pyswarm.cli.dashboard.pages.events import event_matches
from pyswarm.cli.view.cluster.raft import raft_json
from pyswarm.cli.view.node_storage import node_volume_rows
from pyswarm.common.audit_record import Record, parse_line
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.releases import StackHistory
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import audit_pb2, control_pb2, logs_pb2, node_storage_pb2, overview_pb2, usage_pb2

AUDIT_SECONDS: Final = 7 * 86400.0
_UNCHANGED_SECONDS: Final = 30.0
"""Results that are refreshed after each cluster change are also refreshed at this interval when nothing changes."""
_WHY_SECONDS: Final = 1.0
_RAFT_SECONDS: Final = 2.0
_RELEASES_SECONDS: Final = 2.0
_LIST_SECONDS: Final = 5.0
_NODES_SECONDS: Final = 30.0
"""The interval of queries that the managers relay to nodes."""
_SINGLE_POINTS_SECONDS: Final = 60.0
"""The leader simulates the loss of every node."""
_SIZES_SECONDS: Final = 600.0
_CHANGES_SECONDS: Final = 600.0
"""Releases never change."""
_OUTPUT_LINES: Final = 15
_HISTORY_SECONDS: Final = 10.0
_AUDIT_WARNINGS_MAX: Final = 20
_UINT32_MAX: Final = 2**32 - 1


def follow(query: records.Query[Any], client: ControlClient, mirror: Mirror) -> AsyncIterator[Any]:
    """Yield the query's result at once, and then whenever it may have changed. Raises SwarmError."""
    match query:
        case records.TasksQuery():
            return _after_each_change(mirror, partial(_tasks, client, query))
        case records.WhyQuery():
            return _after_each_change(mirror, partial(client.explain, query.id), min_seconds=_WHY_SECONDS)
        case records.RestrictionQuery():
            fetch = partial(_restriction, client, mirror, query.service_id)
            return _after_each_change(mirror, fetch, min_seconds=_WHY_SECONDS)
        case records.ReleasesQuery():
            return _periodically(_RELEASES_SECONDS, partial(client.releases.history, query.stack))
        case records.StacksQuery():
            return _periodically(_LIST_SECONDS, partial(_histories, client, query.stacks))
        case records.ChangesQuery():
            return _periodically(_CHANGES_SECONDS, partial(client.releases.diff, query.stack, query.old, query.new))
        case records.ProgressQuery():
            return client.releases.follow(query.stack, query.number)
        case records.SinglePointsQuery():
            return _periodically(_SINGLE_POINTS_SECONDS, partial(single_points, client))
        case records.RaftQuery():
            return _periodically(_RAFT_SECONDS, partial(_raft, client))
        case records.AlertsQuery():
            return _periodically(_LIST_SECONDS, partial(list_alerts, client.channel))
        case records.BackupsQuery():
            return _periodically(
                _LIST_SECONDS, lambda: read_backup_overview(client, with_targets=not mirror.viewer.stacks)
            )
        case records.RoutesQuery():
            return _periodically(
                _LIST_SECONDS, lambda: RoutesClient(client.channel).routes(with_traffic=query.with_traffic)
            )
        case records.SecretsQuery():
            return _periodically(_LIST_SECONDS, client.secrets)
        case records.ConfigsQuery():
            return _periodically(_LIST_SECONDS, partial(client.configs, [query.name] if query.name else []))
        case records.NetworksQuery():
            return _periodically(_LIST_SECONDS, NetworksClient.beside(client).networks)
        case records.ImagesQuery():
            return _periodically(_LIST_SECONDS, partial(list_cluster_images, client.channel))
        case records.NodeVolumesQuery():
            return _node_volumes(client, mirror, query)
        case records.LastOutputQuery():
            return _periodically(_NODES_SECONDS, partial(_last_output, client, query.task_id))
        case records.HistoryQuery():
            return _periodically(_HISTORY_SECONDS, partial(get_usage_history, client.channel, **asdict(query)))
        case records.UsageQuery():
            return _usage(client, query)
        case records.EventsQuery():
            return _events(client, query)
        case records.AuditQuery():
            return _audit(client, query)
    raise AssertionError(f"no fetcher for {query}")


async def _after_each_change(
    mirror: Mirror, fetch: Callable[[], Awaitable[Any]], *, min_seconds: float = 0.0
) -> AsyncIterator[Any]:
    while True:
        changes, started = mirror.committed.count, SYSTEM_CLOCK.monotonic()
        yield await fetch()
        await asyncio.sleep(max(min_seconds, pause_after(SYSTEM_CLOCK.monotonic() - started)))
        await mirror.committed.wait(changes, timeout_seconds=_UNCHANGED_SECONDS)


async def _periodically(seconds: float, fetch: Callable[[], Awaitable[Any]]) -> AsyncIterator[Any]:
    while True:
        started = SYSTEM_CLOCK.monotonic()
        yield await fetch()
        await asyncio.sleep(max(seconds, pause_after(SYSTEM_CLOCK.monotonic() - started)))


async def _tasks(client: ControlClient, query: records.TasksQuery) -> records.TaskPage:
    # The offset comes from a page number in the URL.
    request = overview_pb2.ListTaskPageRequest(**asdict(query) | {"offset": min(query.offset, _UINT32_MAX)})
    task_list, response = await list_task_page(client.channel, request)
    restarts = {id: from_message(message, records.Restarts) for id, message in response.restarts.items()}
    return records.TaskPage(task_list, response.total, restarts)


async def _histories(client: ControlClient, stacks: Sequence[str]) -> dict[str, StackHistory]:
    histories = {}
    for stack in stacks:
        with suppress(NotFound):  # the mirror will drop the stack too
            histories[stack] = await client.releases.history(stack)
    return histories


async def _last_output(client: ControlClient, task_id: str) -> str:
    lines: deque[str] = deque(maxlen=_OUTPUT_LINES)
    options = logs_pb2.LogOptions(tail=_OUTPUT_LINES)
    try:
        async with asyncio.timeout(CALL_TIMEOUT_SECONDS):
            async for message in client.logs(service_ids=[], task_ids=[task_id], options=options):
                lines.append(message.note or "".join(text for text, _ in segments_of(message.data)))
    except TimeoutError as error:
        raise Unavailable("the task's node has not sent its logs", remedy="Check the node's status.") from error
    return "\n".join(lines)


async def _node_volumes(
    client: ControlClient, mirror: Mirror, query: records.NodeVolumesQuery
) -> AsyncIterator[records.NodeVolumes]:
    """Ask all nodes at intervals, and in between those that have joined, gone down, come back or failed to answer."""
    interval_seconds = _SIZES_SECONDS if query.with_sizes else _NODES_SECONDS
    reports: dict[str, node_storage_pb2.NodeStorageReport] = {}
    errors: dict[str, SwarmError] = {}
    asked_in: dict[str, tuple[NodeState, float]] = {}
    all_due_at = failed_due_at = 0.0
    while True:
        changes, nodes, now = mirror.committed.count, mirror.state.nodes, SYSTEM_CLOCK.monotonic()
        states = {id: (node.status.state, node.status.changed_at) for id, node in nodes.items()}
        due = {id for id in nodes if now >= all_due_at or states[id] != asked_in.get(id)}
        due |= errors.keys() & nodes.keys() if now >= failed_due_at else set()

        if due or states != asked_in or now >= all_due_at:
            native_ids = [id for id, node in nodes.items() if id in due and not node.description.runtime]
            new_reports, new_errors = await query_nodes(client.channel, native_ids, volume_sizes=query.with_sizes)
            kept = nodes.keys() - due
            reports = {id: reports[id] for id in kept & reports.keys()} | dict(new_reports)
            errors = {id: errors[id] for id in kept & errors.keys()} | dict(new_errors)
            asked_in, failed_due_at = states, SYSTEM_CLOCK.monotonic() + _NODES_SECONDS
            if now >= all_due_at:
                all_due_at = SYSTEM_CLOCK.monotonic() + interval_seconds
            yield _listed_volumes(nodes, reports, errors)

        await asyncio.sleep(_WHY_SECONDS)
        await mirror.committed.wait(changes, timeout_seconds=_LIST_SECONDS)


def _listed_volumes(
    nodes: Mapping[str, Node],
    reports: Mapping[str, node_storage_pb2.NodeStorageReport],
    errors: Mapping[str, SwarmError],
) -> records.NodeVolumes:
    failures = [
        (node_name(node), error_text(errors[id]) if id in errors else "it uses Docker Engine. Use `docker` on it.")
        for id, node in nodes.items()
        if id not in reports
    ]
    rows = node_volume_rows(((node, reports[id]) for id, node in nodes.items() if id in reports), Filters())
    return records.NodeVolumes(tuple(rows), tuple(failures))


async def _restriction(client: ControlClient, mirror: Mirror, service_id: str) -> str:
    if mirror.viewer.role is not UserRole.OPERATOR:
        return ""
    reason = await get_restriction(client.channel, service_id)
    return f"{reason[0].upper()}{reason[1:]}." if reason else ""


async def _raft(client: ControlClient) -> Mapping[str, Any]:
    return raft_json(await client.raft_status())


async def _usage(client: ControlClient, query: records.UsageQuery) -> AsyncIterator[records.Usage]:
    async for response in watch_usage(client.channel, usage_pb2.GetUsageRequest(**asdict(query))):
        yield records.Usage(
            {usage.service_id: usage for usage in response.services},
            {usage.node_id: usage for usage in response.nodes},
            {usage.task_id: usage for usage in response.tasks},
        )


async def _events(
    client: ControlClient, query: records.EventsQuery
) -> AsyncIterator[tuple[control_pb2.ClusterEvent, ...]]:
    events: deque[control_pb2.ClusterEvent] = deque(maxlen=records.LIST_ENTRIES_MAX)
    kinds = [query.kind] if query.kind else []
    async for event in follow_events(
        lambda since: client.events(since=since, until=0.0, kinds=kinds),
        since=1.0,  # all events that the manager still has
        now=SYSTEM_CLOCK.now(),
        is_event=lambda event: bool(event.type),
    ):
        if not event.type:
            yield tuple(events)
        elif _is_selected(event, query):
            events.appendleft(event)
            yield tuple(events)


def _is_selected(event: control_pb2.ClusterEvent, query: records.EventsQuery) -> bool:
    is_about_subject = _is_about(event, "service", query.service) and _is_about_node(event, query)
    return is_about_subject and event_matches(query.text, event, SYSTEM_CLOCK.now())


def _is_about_node(event: control_pb2.ClusterEvent, query: records.EventsQuery) -> bool:
    return event.id == query.node_id if query.node_id and event.type == "node" else _is_about(event, "node", query.node)


def _is_about(event: control_pb2.ClusterEvent, kind: str, name: str) -> bool:
    return not name or event.attributes.get("name" if event.type == kind else kind) == name


async def _audit(client: ControlClient, query: records.AuditQuery) -> AsyncIterator[records.AuditLog]:
    """Read what is stored before the first result, so that an empty one means that nothing matches. Then follow."""
    newest: deque[Record] = deque(maxlen=records.LIST_ENTRIES_MAX)
    warnings: deque[str] = deque(maxlen=_AUDIT_WARNINGS_MAX)
    audit_filter = audit_pb2.AuditFilter(since=0.0 if query.is_search else SYSTEM_CLOCK.now() - AUDIT_SECONDS)

    def add(response: audit_pb2.ListAuditRecordsResponse) -> None:
        lines = response.records if query.is_search else response.records[-records.LIST_ENTRIES_MAX :]
        parsed, now = [parse_line(line) for line in lines], SYSTEM_CLOCK.now()
        newest.extendleft(record for record in parsed if record and audit.is_selected(record, query, now))
        damaged = ["a damaged record is not shown; `pyswarm audit` prints it"] if None in parsed else []
        warnings.extend([warning for warning in (*response.warnings, *damaged) if warning not in warnings])

    cursor: Mapping[str, int] = {}
    async for response in list_audit_records(client.channel, audit_filter):
        add(response)
        cursor = response.cursor
    yield records.AuditLog(tuple(newest), tuple(warnings))

    async for response in list_audit_records(client.channel, audit_filter, follow=True, cursor=cursor):
        add(response)
        yield records.AuditLog(tuple(newest), tuple(warnings))
