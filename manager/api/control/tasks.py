"""Task methods of the Control service: list the requested tasks and the objects they refer to."""

from typing import Any

from msgspec import Struct

from pyswarm.manager.api.batched_encoding import encode_in_batches
from pyswarm.manager.api.caller import caller_rights, in_callers_thread, visible_part
from pyswarm.manager.api.encoding_cache import EncodingCache
from pyswarm.manager.api.listing import networks_with
from pyswarm.manager.api.selection import find_nodes, find_services, find_tasks, in_stack
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.orchestrator.updates.pending_revision import differs_only_in_placement
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.objects import Network, Node, Revision, Service, Task
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2


class TaskListing(Struct, frozen=True):
    """Tasks, and the revisions, nodes, services and networks they refer to, deduplicated and sorted by id."""

    tasks: list[Task]
    revisions: list[Revision]
    nodes: list[Node]
    services: list[Service]
    networks: list[Network]
    alike_revisions: list[str]


class TaskMethods(StoreServicer):
    """Mixed into the Control servicer."""

    _nodes_of_tasks: EncodingCache

    async def ListTasks(self, request: pb.ListTasksRequest, context: Any) -> Any:
        await self._consensus.read_barrier()
        rights = caller_rights()
        snapshot, redact = await visible_part(self._store.view, rights), rights.redact
        # This may scan all tasks, which is too slow for the event loop.
        listing = await in_callers_thread(list_tasks, snapshot, request)
        self._nodes_of_tasks.forget_removed(self._store.view, Node)
        return await encode_in_batches(
            pb.ListTasksResponse(version=snapshot.version, alike_revisions=listing.alike_revisions),
            (self._nodes_of_tasks.of(redact(node)) for node in listing.nodes),
            tasks=(to_message(redact(task), types_pb2.Task) for task in listing.tasks),
            revisions=(to_message(redact(revision), types_pb2.Revision) for revision in listing.revisions),
            services=(to_message(redact(service), types_pb2.Service) for service in listing.services),
            networks=(to_message(redact(network), types_pb2.Network) for network in listing.networks),
        )


def list_tasks(snapshot: Snapshot, request: pb.ListTasksRequest) -> TaskListing:
    """Return the requested tasks. Raises NotFound and InvalidArgument for the services and nodes that it names."""
    tasks = _requested_tasks(snapshot, request)
    revisions = {id: snapshot.revision(id) for id in sorted({task.revision_id for task in tasks})}
    nodes = {id: snapshot.node(id) for id in sorted({task.node_id for task in tasks})}
    services = {id: snapshot.service(id) for id in sorted({task.service_id for task in tasks})}
    existing = [revision for revision in revisions.values() if revision is not None]
    return TaskListing(
        tasks,
        existing,
        [node for node in nodes.values() if node is not None],
        [service for service in services.values() if service is not None],
        networks_with(snapshot, (use.network_id for revision in existing for use in revision.task_template.networks)),
        [revision.id for revision in existing if _runs_current_spec(revision, services.get(revision.service_id))],
    )


def _runs_current_spec(revision: Revision, service: Service | None) -> bool:
    return (
        service is not None
        and revision.spec_version != service.spec_version
        and differs_only_in_placement(revision, service)
    )


def _requested_tasks(snapshot: Snapshot, request: pb.ListTasksRequest) -> list[Task]:
    prefixes = tuple(request.ids)
    if request.service_ids or request.stack:
        services = in_stack(find_services(snapshot, request.service_ids), request.stack)
        tasks = [task for service in services for task in snapshot.tasks_of_service(service.id)]
    elif request.node_ids:
        tasks = [task for node in find_nodes(snapshot, request.node_ids) for task in snapshot.tasks_of_node(node.id)]
    else:
        return find_tasks(snapshot, prefixes) if prefixes else list(snapshot.tasks())
    return [task for task in tasks if task.id.startswith(prefixes)] if prefixes else tasks
