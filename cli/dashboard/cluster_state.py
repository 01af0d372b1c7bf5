"""Apply the responses of `GetOverview` to the dashboard's copy of the nodes and services (pure)."""

from collections.abc import Iterable, Mapping
from typing import TypeVar

from msgspec import Struct

from pyswarm.cli.dashboard.records import Restarts, TaskCounts
from pyswarm.cli.records import ServiceRow, row_with_status
from pyswarm.common.values.human import natural_key
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.objects import Node, Service
from pyswarm.proto.v1 import overview_pb2 as pb

T = TypeVar("T")


class ClusterState(Struct, frozen=True):
    """The cluster at the store version `version`. See `ClusterView` for the other fields."""

    version: int = 0
    nodes: Mapping[str, Node] = {}
    services: Mapping[str, ServiceRow] = {}
    node_tasks: Mapping[str, TaskCounts] = {}
    service_tasks: Mapping[str, TaskCounts] = {}

    @property
    def changes_with_time(self) -> bool:
        """Whether a count or a service's health can change although no object does."""
        is_unsettled = any(row.health is None or not row.health.is_settled for row in self.services.values())
        return is_unsettled or any(counts.failed for counts in self.service_tasks.values())


def updated(state: ClusterState, response: pb.GetOverviewResponse) -> ClusterState:
    previous, removed = ClusterState() if response.is_complete else state, response.removed_ids
    new_nodes = {message.id: from_message(message, Node) for message in response.nodes}
    new_services = {message.id: from_message(message, Service) for message in response.services}
    rows = {}
    for status in response.statuses:
        # An unknown service has entered the viewer's scope, and the complete response that follows will have it.
        row = previous.services.get(status.service_id)
        if service := new_services.get(status.service_id) or (row.service if row else None):
            rows[service.id] = row_with_status(service, status)
    nodes, services = _merged(previous.nodes, new_nodes, removed), _merged(previous.services, rows, removed)
    if any(_hostname(previous.nodes.get(id)) != _hostname(node) for id, node in new_nodes.items()):
        nodes = dict(sorted(nodes.items(), key=lambda item: (natural_key(item[1].description.hostname), item[0])))
    if new_services.keys() - previous.services.keys():  # a service is never renamed
        services = dict(sorted(services.items(), key=lambda item: natural_key(item[1].service.spec.name)))
    return ClusterState(
        response.version,
        nodes,
        services,
        _merged(previous.node_tasks, _counts(response.node_counts), removed),
        _merged(previous.service_tasks, _counts(response.service_counts), removed),
    )


def _merged(old: Mapping[str, T], new: Mapping[str, T], removed_ids: Iterable[str]) -> dict[str, T]:
    merged = {**old, **new}
    for id in removed_ids:
        merged.pop(id, None)
    return merged


def _hostname(node: Node | None) -> str | None:
    return None if node is None else node.description.hostname


def _counts(messages: Iterable[pb.TaskCounts]) -> dict[str, TaskCounts]:
    fields = [field for field in TaskCounts.__struct_fields__ if field != "restarts"]
    return {
        message.id: TaskCounts(
            **{field: getattr(message, field) for field in fields},
            restarts=from_message(message.restarts, Restarts) if message.HasField("restarts") else None,
        )
        for message in messages
    }
