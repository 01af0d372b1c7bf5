"""The leader's part of a relayed stream: resolve the target, check the caller, record it, and invite the node.

The leader keeps no state about streams, so a change of leader leaves the open ones alone.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from pyswarm.common.rpc.identity import current_caller
from pyswarm.common.rules.names.container_choice import check_container_name
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.api.access.relay import (
    audit_action_of,
    check_kept_files_permitted,
    check_permitted,
    rule_of_request,
)
from pyswarm.manager.api.audit.operations import shorten
from pyswarm.manager.api.audit.recorder import Recorder
from pyswarm.manager.api.caller import caller_rights, in_callers_thread, visible_part
from pyswarm.manager.api.logs import LISTENING_SECONDS_MAX, LogBroker
from pyswarm.manager.api.relay.builds import ClusterBuilds
from pyswarm.manager.api.relay.targets import check_node_is_up, choose_task
from pyswarm.manager.core.tasks.names import task_name
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, Unavailable
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.spec import TaskSpec, container_names, named_containers
from pyswarm.proto.v1 import logs_pb2
from pyswarm.proto.v1 import relay_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.manager.api.relay.images import RelayedImages

_POLL_SECONDS: Final = 0.05


class Authorizer:
    def __init__(self, *, store: Store, consensus: Consensus, broker: LogBroker, recorder: Recorder) -> None:
        self._store = store
        self._consensus = consensus
        self._broker = broker
        self._recorder = recorder

    async def authorize(self, stream_id: str, request: pb.RelayRequest) -> pb.RelayedTask:
        """Authorize a stream, invite the task's node to connect to the relaying manager, and return the task."""
        rule, rights = rule_of_request(request), caller_rights()
        address = self._relay_address()
        await self._consensus.read_barrier()
        snapshot = self._store.view
        visible = await visible_part(snapshot, rights)
        task = await in_callers_thread(
            choose_task, visible, request.target, any_task=rule.any_task, can_relay=self._broker.can_relay
        )
        relayed = _describe(snapshot, task, request.container)
        full_name = f"{relayed.name}.{task.id}" + (f"/{relayed.container}" if relayed.container else "")
        try:
            check_permitted(rights, snapshot, task, request)
        except PermissionDenied as error:
            self._recorder.record_refusal(rule.audit_action, full_name, error)
            raise
        node = await self._connected_node(task.node_id)
        if rule.audit_action:
            await self._recorder.record(rule.audit_action, full_name)
        self._invite(node, stream_id, address)
        return relayed

    async def authorize_image_operation(
        self, stream_id: str, request: pb.RelayRequest, images: "RelayedImages", builds: ClusterBuilds
    ) -> pb.RelayedTask:
        """Like `authorize`, for a build or load: the managers choose the node."""
        address = self._relay_address()
        await self._consensus.read_barrier()
        chosen, stack = images.admit(request, await builds.placements() if request.HasField("build") else ())
        builds.note_placement(stream_id, pb.RelayedTask(node_id=chosen.id, stack=stack))
        node = await self._connected_node(chosen.id)
        await self._recorder.record(audit_action_of(request), shorten(",".join(request.build.request.tags)))
        self._invite(node, stream_id, address)
        user_namespace = request.build.request.user_namespace  # `admit` sets it if the stack requires one
        return pb.RelayedTask(node_id=node.id, node_name=node_name(node), stack=stack, user_namespace=user_namespace)

    async def authorize_kept_files(self, stream_id: str, request: pb.RelayRequest) -> pb.RelayedTask:
        """Like `authorize`, for a set of kept files on the node that the request names."""
        files = request.read_kept_files if request.HasField("read_kept_files") else request.remove_kept_files
        address, action, name = self._relay_address(), audit_action_of(request), shorten(f"{files.service}/{files.id}")
        await self._consensus.read_barrier()
        try:
            check_kept_files_permitted(caller_rights(), self._store.view, files)
        except PermissionDenied as error:
            self._recorder.record_refusal(action, name, error)
            raise
        node = await self._connected_node(files.node_id)
        await self._recorder.record(action, name)
        self._invite(node, stream_id, address)
        return pb.RelayedTask(node_id=node.id, node_name=node_name(node))

    async def invite_node(self, stream_id: str, node_id: str, task_id: str = "") -> pb.RelayedTask:
        """Invite a node to a stream of this manager's own. The caller has checked the rights."""
        node = await self._connected_node(node_id)
        self._invite(node, stream_id, self._consensus.self_member.api_addr)
        return pb.RelayedTask(task_id=task_id, node_id=node.id, node_name=node_name(node))

    def _relay_address(self) -> str:
        """Return the relaying manager's address. It never comes from the request, so nodes only ever dial managers."""
        relay_id = current_caller().via_node_id or self._consensus.self_member.node_id
        for member in self._consensus.members():
            if member.node_id == relay_id:
                return member.api_addr
        raise Unavailable(f"node {relay_id} is no longer a manager", remedy="Connect to another manager.")

    async def _connected_node(self, node_id: str) -> Node:
        """Return the node once it listens for invitations, which takes a moment after a change of leader."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + LISTENING_SECONDS_MAX
        while True:
            node = check_node_is_up(self._store.view.node(node_id), node_id)
            if self._broker.can_relay(node_id):
                return node
            if node.description.runtime:
                raise FailedPrecondition(
                    f"node {node_name(node)} uses Docker Engine, which cannot be reached through a manager",
                    remedy=f"Use the `docker` command on {node_name(node)}.",
                )
            if loop.time() >= deadline:
                raise _not_connected(node)
            await asyncio.sleep(_POLL_SECONDS)

    def _invite(self, node: Node, stream_id: str, address: str) -> None:
        if not self._broker.invite(node.id, logs_pb2.RelayInvitation(stream_id=stream_id, address=address)):
            raise _not_connected(node)


def _not_connected(node: Node) -> Unavailable:
    name = node_name(node)
    return Unavailable(
        f"node {name} is not connected to the leader", remedy=f"Try again; `pyswarm why {name}` shows its state."
    )


def _describe(snapshot: Snapshot, task: Task, container_name: str) -> pb.RelayedTask:
    """Raises InvalidArgument if the task has no such container."""
    name, node, revision = task_name(snapshot, task), snapshot.node(task.node_id), snapshot.revision_of(task)
    template = TaskSpec() if revision is None else revision.task_template
    main = container_names(template)[0]
    check_container_name(container_name or main, [template], f"task {name}")
    container = named_containers(template)[container_name or main]
    return pb.RelayedTask(
        task_id=task.id,
        name=name,
        service_id=task.service_id,
        service_name=name.rpartition(".")[0],
        slot=task.slot,
        node_id=task.node_id,
        node_name=task.node_id if node is None else node_name(node),
        tty=container.tty,
        open_stdin=container.open_stdin,
        container="" if container_name == main else container_name,
    )
