"""Resolve a name or id to a task by querying the managers, for both the CLI and the Docker API.

The matching itself is in `rules/names/reference_resolution.py`.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from pyswarm.common.rules.names.reference_resolution import id_in, resolve, service_in
from pyswarm.common.rules.names.task_references import task_candidate
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.v1 import control_pb2 as pb

ListTasks = Callable[[pb.ListTasksRequest], Awaitable[pb.ListTasksResponse]]
ListNodes = Callable[[pb.ListNodesRequest], Awaitable[pb.ListNodesResponse]]


class TaskMatch(NamedTuple):
    task: Task
    name: str
    node_name: str
    """Empty while the task has no node."""


async def find_task(
    reference: str, list_tasks: ListTasks, list_nodes: ListNodes, *, docker_slots: bool = False
) -> TaskMatch | None:
    """Return the task that `reference` names, or None. Raises InvalidArgument if it is ambiguous."""
    response = await _possible_tasks(reference, list_tasks)
    if not response.tasks:
        return None
    # Responses to workers do not include the nodes.
    node_messages = response.nodes or (await list_nodes(pb.ListNodesRequest())).nodes
    tasks = {message.id: from_message(message, Task) for message in response.tasks}
    node_ids = {task.node_id for task in tasks.values()}
    nodes = {message.id: from_message(message, Node) for message in node_messages if message.id in node_ids}
    services = {message.id: from_message(message, Service) for message in response.services}
    former_names = {message.service_id: message.service_name for message in response.revisions}
    candidates = [
        task_candidate(
            task,
            services.get(task.service_id),
            nodes.get(task.node_id),
            former_name=former_names.get(task.service_id, ""),
            docker_slots=docker_slots,
        )
        for task in tasks.values()
    ]
    match = resolve(reference, candidates)
    # The last of `match.nodes` is what `service ps` shows: the node's name, or else its hostname or id.
    return match and TaskMatch(tasks[match.id], match.name, match.nodes[-1] if match.nodes else "")


async def _possible_tasks(reference: str, list_tasks: ListTasks) -> pb.ListTasksResponse:
    if service := service_in(reference):
        try:
            return await list_tasks(pb.ListTasksRequest(service_ids=[service]))
        except NotFound:
            pass  # The tasks of a removed service are still found by their ids.
    prefix = id_in(reference)
    return await list_tasks(pb.ListTasksRequest(ids=[prefix])) if prefix else pb.ListTasksResponse()
