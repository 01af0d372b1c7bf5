"""Look a task up by any of its names: on a manager, or from a worker with the node's certificate."""

from functools import partial

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient, connect
from pyswarm.cli.client.networks import connect_worker_pool
from pyswarm.cli.records import TaskList
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.task_lookup import TaskMatch, find_task
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1.control_pb2_grpc import ControlStub, DiscoveryStub


async def one_task(client: ControlClient, reference: str) -> TaskList:
    """Return a list with the one task that `reference` names. Raises NotFound, InvalidArgument."""
    match = await _find_on_manager(client, reference)
    listed = await client.tasks(ids=[match.task.id]) if match else None
    if listed is None or not listed.tasks:
        raise NotFound(f"no such task: {reference}", remedy="`pyswarm service ps SERVICE` lists a service's tasks.")
    return listed


async def find_task_from_any_node(settings: Settings, reference: str) -> TaskMatch | None:
    async with connect_worker_pool(settings) as pool:
        if pool is not None:
            return await find_task(
                reference,
                lambda request: pool.call(lambda channel: DiscoveryStub(channel).ListTasks(request)),
                lambda request: pool.call(lambda channel: DiscoveryStub(channel).ListNodes(request)),
            )
    async with connect(settings) as client:
        return await _find_on_manager(client, reference)


async def _find_on_manager(client: ControlClient, reference: str) -> TaskMatch | None:
    stub = ControlStub(client.channel)
    return await find_task(
        reference,
        partial(stub.ListTasks, timeout=CALL_TIMEOUT_SECONDS),
        partial(stub.ListNodes, timeout=CALL_TIMEOUT_SECONDS),
    )
