"""gRPC servicer of the Dispatcher service, which agents call on the leader.

`Dispatcher` (hub.py) exists only while this manager leads. The servicer lives as long as the server, and rejects calls
while there is no dispatcher.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, suppress
from typing import Any

from pyswarm.common.heartbeat_timing import QUEUED_NOTICE_SECONDS
from pyswarm.common.rpc.identity import Caller, current_caller
from pyswarm.manager.core.dispatcher.duplicates import SessionClaim, SessionHolder, machine_of
from pyswarm.manager.core.dispatcher.serving.descriptions import conditions_in, description_in
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.identity_guard import DuplicateIdentity, source_of
from pyswarm.manager.core.dispatcher.serving.node_watch import SessionEnd
from pyswarm.manager.core.dispatcher.serving.session import Session
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import (
    InvalidArgument,
    Unavailable,
    not_a_member,
)
from pyswarm.proto.model.objects import DOCKER_RUNTIME
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import dispatcher_pb2_grpc, types_pb2


class DispatcherServicer(dispatcher_pb2_grpc.DispatcherServicer):
    """Delegates to the dispatcher. The calling node is identified by its certificate, never by a message."""

    def __init__(self, dispatcher: Callable[[], Dispatcher | None]) -> None:
        self._current = dispatcher

    def _dispatcher(self) -> Dispatcher:
        dispatcher = self._current()
        if dispatcher is None:
            raise Unavailable("this manager is not currently the leader", remedy="The agent retries automatically.")
        return dispatcher

    async def Session(
        self, request_iterator: AsyncIterator[pb.SessionRequest], context: Any
    ) -> AsyncIterator[pb.SessionResponse]:
        dispatcher, caller = self._dispatcher(), current_caller()
        requests = aiter(request_iterator)
        first = await anext(requests, None)
        if first is None or not first.HasField("open"):
            raise InvalidArgument("the first message on the stream must open the session")
        opening = _PendingSession(dispatcher, caller, first.open)
        del first  # free it: it lists all of the node's assignments, and thousands of sessions stay open
        try:
            async with aclosing(opening.messages()) as messages:
                async for message in messages:
                    yield message
            async with aclosing(opening.session().messages(requests)) as messages:
                async for message in messages:
                    yield message
        finally:
            opening.disconnected()

    async def Leave(self, request: pb.LeaveRequest, context: Any) -> pb.LeaveResponse:
        await self._dispatcher().nodes.leave(current_caller().node_id, request.session_id, has_left=request.for_good)
        return pb.LeaveResponse()

    async def Pause(self, request: pb.PauseRequest, context: Any) -> pb.PauseResponse:
        await self._dispatcher().nodes.pause(current_caller().node_id, request.session_id)
        return pb.PauseResponse()

    async def Withdraw(self, request: pb.WithdrawRequest, context: Any) -> pb.WithdrawResponse:
        await self._dispatcher().withdraw(current_caller().node_id, request.session_id)
        return pb.WithdrawResponse()

    async def GetOwnNode(self, request: pb.GetOwnNodeRequest, context: Any) -> pb.GetOwnNodeResponse:
        snapshot, node_id = self._dispatcher().store.view, current_caller().node_id
        node = snapshot.node(node_id)
        if node is None or snapshot.cluster is None:
            raise not_a_member(node_id)
        return pb.GetOwnNodeResponse(
            status=to_message(node.status, types_pb2.NodeStatus),
            description=to_message(node.description, types_pb2.NodeDescription),
            data_path_port=snapshot.cluster.spec.data_path_port,
        )

    async def Drain(self, request: pb.DrainRequest, context: Any) -> pb.DrainResponse:
        seconds = request.seconds if request.HasField("seconds") else None
        if seconds is not None and not 0 <= seconds < math.inf:
            raise InvalidArgument(f"a node cannot be drained within {seconds:g} s: use a finite time of 0 s or more")
        return await self._dispatcher().drain(current_caller().node_id, seconds)

    async def SyncTrust(self, request: pb.SyncTrustRequest, context: Any) -> pb.SyncTrustResponse:
        caller = current_caller()
        return await self._dispatcher().trust.sync(caller.node_id, caller.role, request)


class _PendingSession:
    """A session that is not open yet. The identity guard must admit it first, and then the node is registered."""

    def __init__(self, dispatcher: Dispatcher, caller: Caller, request: pb.OpenSessionRequest) -> None:
        self._dispatcher = dispatcher
        self._caller = caller
        self._request = request
        self._description = description_in(request)
        self._machine = machine_of(self._description, source_of(caller))
        self._holder: SessionHolder | None = None
        self._end: SessionEnd | None = None
        self._must_respond = asyncio.Event()
        self._received_at = asyncio.get_running_loop().time()

    async def messages(self) -> AsyncGenerator[pb.SessionResponse, None]:
        """Send the agent keepalives until its session is open. Raises an error if the session is refused."""
        nodes, node_id = self._dispatcher.nodes, self._caller.node_id
        opening = asyncio.create_task(self._open())
        opening.add_done_callback(lambda _: self._must_respond.set())
        try:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(QUEUED_NOTICE_SECONDS):
                        await self._must_respond.wait()
                self._must_respond.clear()
                if opening.done():
                    break
                if nodes.is_closed:
                    raise Unavailable("leadership was lost")
                if self._holder is not None:  # a machine that is not admitted yet must not keep the node alive
                    nodes.note_waiting(node_id)
                yield pb.SessionResponse(session=pb.SessionMessage())
        finally:
            opening.cancel()  # no effect on a finished task
        if isinstance(opening.exception(), DuplicateIdentity):
            # The agent drops its tasks on this message, and on no error alone.
            yield pb.SessionResponse(session=pb.SessionMessage(is_duplicate=True))
        opening.result()

    async def _open(self) -> None:
        nodes, node_id, request = self._dispatcher.nodes, self._caller.node_id, self._request
        claim = SessionClaim(self._machine, request.previous_session_id, request.previous_requests, request.was_refused)
        self._holder = await nodes.identities.admit(
            node_id, claim, timeout_seconds=nodes.reconnect_seconds, on_wait=self._must_respond.set
        )
        # Other nodes forward their clients to the address of a node that uses Docker Engine, so it may not choose one.
        addr = source_of(self._caller) if self._description.runtime == DOCKER_RUNTIME else request.addr
        self._holder.session_id, self._end = await nodes.register(
            node_id,
            self._description,
            addr,
            conditions=conditions_in(request.conditions),
            keeps_problems=bool(request.held.digests),
        )
        waited_seconds = asyncio.get_running_loop().time() - self._received_at
        nodes.clocks.opened(self._caller, request.time and request.time + waited_seconds)

    def session(self) -> Session:
        assert self._holder is not None, "the session is open"
        assert self._end is not None
        request, self._request = self._request, pb.OpenSessionRequest()
        return Session(self._dispatcher, self._caller, self._holder, self._end, request)

    def disconnected(self) -> None:
        if self._holder is not None:
            self._holder.is_connected = False
            self._dispatcher.nodes.identities.wake(self._caller.node_id)
