"""`/tasks`: list and inspect."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Final

import msgspec

from pyswarm.common.docker_api.cluster.list_filters import TASK_FILTERS, check_filter_values, stack_in
from pyswarm.common.docker_api.cluster.task_filters import task_matches
from pyswarm.common.docker_api.filters import Filters
from pyswarm.engine.docker_json.responses import TaskResponses
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import JSON, Response, Streamed, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import Node
from pyswarm.engine.routes.cluster.managers import (
    find_cluster_task,
    has_full_view,
    list_nodes,
    list_services,
    list_tasks,
)
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import Network, Revision, Service, Task
from pyswarm.proto.v1 import control_pb2 as pb

routes = Routes()

_TASKS_PER_CHUNK: Final = 200
"""A large cluster's tasks are 100 MB of JSON: too much to buffer, or to encode without blocking the event loop."""


@routes.on("GET", "/tasks")
async def tasks(request: Request) -> Response:
    filters = request.filters(*TASK_FILTERS)
    check_filter_values(filters)
    nodes = await list_nodes(request.node, *filters.values("node")) if "node" in filters else None
    node_ids = {node.id for node in nodes.nodes} if nodes is not None else set()
    services = list(filters.values("service"))
    if len(services) > 1:
        # Deduplicate, so that a service given by both name and id has its tasks listed once.
        services = sorted({service.id for service in (await list_services(request.node, *services)).services})
    rpc_request = pb.ListTasksRequest(
        service_ids=services, node_ids=sorted(node_ids), ids=filters.values("id"), stack=stack_in(filters)
    )
    listing = await list_tasks(request.node, rpc_request)
    return Streamed(_chunks(listing, _task_responses(request, listing), filters, node_ids), JSON)


async def _chunks(
    listing: pb.ListTasksResponse, responses: TaskResponses, filters: Filters, node_ids: set[str]
) -> AsyncGenerator[bytes, None]:
    equivalent = frozenset(listing.alike_revisions)
    separator = b"["
    for start in range(0, len(listing.tasks), _TASKS_PER_CHUNK):
        batch = (from_message(message, Task) for message in listing.tasks[start : start + _TASKS_PER_CHUNK])
        matching = [
            responses.of(task)
            for task in batch
            if (not node_ids or task.node_id in node_ids)
            and task_matches(
                task, *responses.origin_of(task), filters, has_equivalent_spec=task.revision_id in equivalent
            )
        ]
        if matching:
            yield separator + msgspec.json.encode(matching)[1:-1]
            separator = b","
        await asyncio.sleep(0)
    yield b"[]\n" if separator == b"[" else b"]\n"


@routes.on("GET", "/tasks/{name}")
async def inspect(request: Request) -> Response:
    listing = await one_task(request.node, request.name)
    return json_response(_task_responses(request, listing).of(from_message(listing.tasks[0], Task)))


async def one_task(node: Node, name: str) -> pb.ListTasksResponse:
    """Return a list with the one task that has this name, slot, id or prefix. Raises NotFound, InvalidArgument."""
    match = await find_cluster_task(node, name, docker_slots=True)
    listing = await list_tasks(node, pb.ListTasksRequest(ids=[match.task.id])) if match else None
    if listing is None or not listing.tasks:
        raise NotFound(f"task {name} not found")
    return listing


def _task_responses(request: Request, listing: pb.ListTasksResponse) -> TaskResponses:
    return TaskResponses(
        {service.id: from_message(service, Service) for service in listing.services},
        {revision.id: from_message(revision, Revision) for revision in listing.revisions},
        {network.id: from_message(network, Network) for network in listing.networks},
        has_all_fields=has_full_view(request.node),
    )
