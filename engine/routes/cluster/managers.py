"""Call the cluster's managers, and translate their errors into Docker's messages.

On a manager, the API server calls the local manager. On a worker it calls any manager with the node's certificate, and
can only list services, tasks and nodes.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from pyswarm.common.clients.task_lookup import TaskMatch, find_task
from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.http.request import Request
from pyswarm.engine.node import WORKER_NOT_MANAGER_MESSAGE, Node
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    Locked,
    NotAManager,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    ResourceExhausted,
    Unreachable,
)
from pyswarm.proto.v1 import control_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.control_pb2_grpc import ControlAsyncStub

LOCKED: Final = (
    'Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.'
)


@asynccontextmanager
async def manager(node: Node) -> AsyncIterator["ControlAsyncStub"]:
    """Yield the local manager's stub. Raises NotAManager, and Locked if a call fails because the manager is locked."""
    await node.wait_for_manager()
    async with _detect_locked(node):
        yield node.control


@asynccontextmanager
async def _detect_locked(node: Node) -> AsyncIterator[None]:
    try:
        yield
    except Unreachable as error:
        if node.has_local_access and (await node.call_supervisor("status")).get("locked"):
            raise Locked(LOCKED, remedy="") from error
        raise


def has_full_view(node: Node) -> bool:
    record = node.record()
    return record is not None and record.is_manager


async def list_services(node: Node, *ids: str, stack: str = "") -> pb.ListServicesResponse:
    with docker_not_found("service", *ids):
        rpc_request = pb.ListServicesRequest(ids=ids, stack=stack)
        return cast(pb.ListServicesResponse, await _read(node, "ListServices", rpc_request))


async def list_tasks(node: Node, rpc_request: pb.ListTasksRequest) -> pb.ListTasksResponse:
    with docker_not_found("service", *rpc_request.service_ids):
        return cast(pb.ListTasksResponse, await _read(node, "ListTasks", rpc_request))


async def list_nodes(node: Node, *ids: str) -> pb.ListNodesResponse:
    with docker_not_found("node", *ids):
        return cast(pb.ListNodesResponse, await _read(node, "ListNodes", pb.ListNodesRequest(ids=ids)))


async def find_cluster_task(node: Node, reference: str, *, docker_slots: bool = False) -> TaskMatch | None:
    read_tasks, read_nodes = partial(_read, node, "ListTasks"), partial(_read, node, "ListNodes")
    return await find_task(reference, read_tasks, read_nodes, docker_slots=docker_slots)


async def _read(node: Node, method: str, rpc_request: object) -> Any:
    managers = await node.managers()
    if not managers.is_from_worker:
        async with _detect_locked(node):
            return await managers.read(method, rpc_request)
    try:
        return await managers.read(method, rpc_request)
    except ResourceExhausted as error:
        raise HttpError(503, error.message, remedy=error.remedy) from error
    except (PermissionDenied, FailedPrecondition) as error:
        # Clients only tolerate the failure if it has exactly this message.
        raise NotAManager(
            WORKER_NOT_MANAGER_MESSAGE, remedy=f"The managers responded: {error.message}. {error.remedy}".strip()
        ) from error


@contextmanager
def docker_not_found(kind: str, *names: str) -> Iterator[None]:
    """Convert a NotFound for one of these names to Docker's wording."""
    try:
        yield
    except NotFound as error:
        if not any(error.subject == f"{kind} {name}" for name in names):
            raise
        raise NotFound(f"{error.subject} not found") from error


def requested_version(request: Request, kind: str) -> int:
    """Return the version that an update is based on. The managers read 0 as "any", but Docker rejects it as stale."""
    version = request.integer("version")
    if version is None or version < 0:
        raise InvalidArgument(
            f"invalid {kind} version '{request.text('version')}'", remedy="Pass the object's Version.Index as ?version."
        )
    if not version:
        raise OutOfSequence(f"invalid {kind} version 0: versions start at 1")
    return version


def check_version(current: int, requested: int) -> None:
    if current != requested:
        raise OutOfSequence(f"the object is at version {current}, not {requested}")
