"""The Networks service: create, list, remove, connect and disconnect. Runs on the leader.

Workers call it on behalf of their local users. A worker sees only networks that are attachable or used by its tasks,
and may connect or disconnect only its own containers.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from pyswarm.common.problems import raise_if_any
from pyswarm.common.rpc.identity import current_caller
from pyswarm.common.validation.network import RESERVED_NAMES, validate_network
from pyswarm.common.validation.network_attachments import alias_problems
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.manager.api.access.checks import check_request
from pyswarm.manager.api.access.scope import stack_of
from pyswarm.manager.api.batched_encoding import encode_in_batches
from pyswarm.manager.api.caller import caller_rights, in_callers_thread, visible_part
from pyswarm.manager.api.selection import find_networks, one_network
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.dispatcher.networks.views import full_network_update
from pyswarm.manager.core.operations.attachments import connect, connect_standalone, disconnect, disconnect_standalone
from pyswarm.manager.core.operations.network_removal import is_used, prune_networks, remove_network
from pyswarm.manager.core.operations.networks import create_network
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Attachment, Network, Task
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import networks_pb2 as pb
from pyswarm.proto.v1 import networks_pb2_grpc, types_pb2

Result = TypeVar("Result")


class NetworksServicer(StoreServicer, networks_pb2_grpc.NetworksServicer):
    async def CreateNetwork(self, request: pb.CreateNetworkRequest, context: Any) -> pb.CreateNetworkResponse:
        spec = from_message(request.spec, NetworkSpec)
        validate_network(spec)

        def create(snapshot: Snapshot) -> tuple[Plan, tuple[str, ...]]:
            check_request(caller_rights(), snapshot, (spec,))
            return create_network(snapshot, spec, new_id=self._entropy.new_id)

        version, plan, warnings = await self._write(create)
        created = plan.written(Network, version)
        assert created is not None
        return pb.CreateNetworkResponse(network=to_message(created, types_pb2.Network), warnings=warnings)

    async def ListNetworks(self, request: pb.ListNetworksRequest, context: Any) -> Any:
        snapshot, worker_id, rights = await self._read(), _calling_worker(), caller_rights()
        visible = await visible_part(snapshot, rights)

        def scan_networks() -> tuple[list[Network], list[str], list[NetworkViewUpdate]]:
            with _mask_hidden_networks(worker_id):
                matching = find_networks(visible, request.ids, _visible_to(snapshot, worker_id))
            used = [network.id for network in matching if is_used(snapshot, network)]
            return matching, used, [_view(visible, network) for network in matching] if request.with_views else []

        # This scans the networks' tasks, which is too slow for the event loop.
        networks, used_ids, views = await in_callers_thread(scan_networks)
        return await encode_in_batches(
            pb.ListNetworksResponse(used_ids=used_ids, version=snapshot.version),
            networks=(to_message(rights.redact(network), types_pb2.Network) for network in networks),
            views=(to_message(view, pb.NetworkViewUpdate) for view in views),
        )

    async def RemoveNetwork(self, request: pb.RemoveNetworkRequest, context: Any) -> pb.RemoveNetworkResponse:
        _refuse_built_in(request.id, "removed")
        is_visible = caller_rights().can_see
        await self._write(
            lambda snapshot: (remove_network(snapshot, one_network(snapshot, request.id, is_visible)), None)
        )
        return pb.RemoveNetworkResponse()

    async def PruneNetworks(self, request: pb.PruneNetworksRequest, context: Any) -> pb.PruneNetworksResponse:
        rights = caller_rights()

        def prune(snapshot: Snapshot) -> tuple[Plan, tuple[str, ...]]:
            networks = filter(None, (snapshot.find(Network, id) for id in request.ids))
            return prune_networks(snapshot, [net.id for net in networks if rights.has_stack(stack_of(net))])

        _, _, names = await self._write(prune)
        return pb.PruneNetworksResponse(names=names)

    async def ConnectContainer(self, request: pb.ConnectContainerRequest, context: Any) -> types_pb2.Attachment:
        _refuse_built_in(request.network, "connected to manually")
        raise_if_any("container", alias_problems(request.aliases))
        worker_id, node_id = _calling_worker(), current_caller().node_id

        def decide(snapshot: Snapshot) -> tuple[Plan, None]:
            if request.name:
                return _connect_standalone(snapshot, request, node_id, worker_id), None
            network, task = _network_and_task(snapshot, request.network, request.container_id, worker_id)
            return connect(snapshot, network, task, aliases=request.aliases, address=request.address), None

        version, plan, _ = await self._write(decide)
        created = plan.written(Attachment, version)
        assert created is not None
        return to_message(created, types_pb2.Attachment)

    async def DisconnectContainer(
        self, request: pb.DisconnectContainerRequest, context: Any
    ) -> pb.DisconnectContainerResponse:
        _refuse_built_in(request.network, "disconnected from manually")
        worker_id = _calling_worker()

        def decide(snapshot: Snapshot) -> tuple[Plan, None]:
            if is_standalone_id(request.container_id):
                network = _visible_network(snapshot, request.network, worker_id)
                return disconnect_standalone(snapshot, network, request.container_id, node_id=worker_id), None
            network, task = _network_and_task(snapshot, request.network, request.container_id, worker_id)
            return disconnect(snapshot, network, task), None

        await self._write(decide)
        return pb.DisconnectContainerResponse()

    async def _write(self, decide: Callable[[Snapshot], tuple[Plan, Result]]) -> tuple[int, Plan, Result]:
        """Commit a plan and return it with its result. Serialized: each plan depends on networks it does not change."""
        results: list[Result] = []

        def decide_plan(snapshot: Snapshot) -> Plan:
            plan, result = decide(snapshot)
            results.append(result)
            return plan

        async with self._writer.serialized():
            with caller_rights().masking_errors():
                version, plan = await self._writer.update(decide_plan)
        return version, plan, results[-1]


def _calling_worker() -> str | None:
    """Return the calling worker's id, or None for a manager, its administrator or a user."""
    caller = current_caller()
    return None if caller.is_local or caller.user_id or caller.role is Role.MANAGER else caller.node_id


def _visible_to(snapshot: Snapshot, worker_id: str | None) -> Callable[[Network], bool]:
    if worker_id is None:
        return lambda _: True
    revisions = (snapshot.revision_of(task) for task in snapshot.tasks_of_node(worker_id) if not task.state.is_terminal)
    used_ids = {ref.network_id for revision in revisions if revision for ref in revision.task_template.networks}
    return lambda network: network.spec.attachable or network.id in used_ids


@contextmanager
def _mask_hidden_networks(worker_id: str | None) -> Iterator[None]:
    """Give a worker the same error for a hidden network as for a nonexistent one."""
    try:
        yield
    except NotFound as error:
        if worker_id is None:
            raise
        raise NotFound(
            f"{error.message}, or it is not manually attachable",
            remedy="A worker sees only attachable networks and those of its own tasks: "
            "`pyswarm network ls` on a manager lists all.",
        ) from error


def _view(snapshot: Snapshot, network: Network) -> NetworkViewUpdate:
    return NetworkViewUpdate(id=network.id) if network.spec.config_only else full_network_update(snapshot, network)


def _network_and_task(
    snapshot: Snapshot, network: str, container_id: str, worker_id: str | None
) -> tuple[Network, Task]:
    task = snapshot.task(container_id)
    # Do not reveal to a worker whether another node has such a container.
    if task is None or worker_id not in (None, task.node_id):
        raise NotFound(
            f"no such container{'' if worker_id is None else ' on this node'}: {container_id}",
            remedy="Name the container of a task: `pyswarm container ls` lists those of a node.",
        )
    return _visible_network(snapshot, network, worker_id), task


def _visible_network(snapshot: Snapshot, network: str, worker_id: str | None) -> Network:
    with _mask_hidden_networks(worker_id):
        return one_network(snapshot, network, _visible_to(snapshot, worker_id))


def _connect_standalone(
    snapshot: Snapshot, request: pb.ConnectContainerRequest, node_id: str, worker_id: str | None
) -> Plan:
    id, node = request.container_id, snapshot.node(node_id)
    if node is None or not (is_standalone_id(id) and id.isascii() and id.isalnum()):
        raise InvalidArgument(
            "a standalone container must be connected by its node, using its full id",
            remedy="Run `pyswarm network connect` on the node that has the container.",
        )
    raise_if_any("container", alias_problems([request.name]))
    requested = Attachment(
        "", container_id=id, name=request.name, address=request.address, aliases=tuple(request.aliases)
    )
    return connect_standalone(snapshot, _visible_network(snapshot, request.network, worker_id), node, requested)


def _refuse_built_in(name: str, action: str) -> None:
    if name in RESERVED_NAMES:
        raise FailedPrecondition(
            f"{name} is a pre-defined network and cannot be {action}",
            remedy="Specify a network that was created with `pyswarm network create`.",
        )
