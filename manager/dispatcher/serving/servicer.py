"""The Dispatcher service: what agents ask of the leader, and when it is refused.

`DispatcherEdge` (hub.py) lives as long as this manager leads; the servicer lives as long as the server and refuses
while there is no edge.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

from pyswarm.manager.dispatcher.serving.descriptions import conditions_in, description_in
from pyswarm.manager.dispatcher.serving.hub import DispatcherEdge
from pyswarm.manager.dispatcher.serving.session import Session
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import InvalidArgument, NodeRemoved, NotFound, Unavailable
from pyswarm.proto.rpc.identity import current_caller
from pyswarm.proto.silence import IN_LINE_SECONDS
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import dispatcher_pb2_grpc, types_pb2


class DispatcherServicer(dispatcher_pb2_grpc.DispatcherServicer):
    """Speaks for the edge; the node is the one of the certificate, never of a message."""

    def __init__(self, edge: Callable[[], DispatcherEdge | None]) -> None:
        self._current = edge

    def _edge(self) -> DispatcherEdge:
        edge = self._current()
        if edge is None:
            raise Unavailable("this manager does not lead at the moment", remedy="The agent tries again by itself.")
        return edge

    async def Session(
        self, request_iterator: AsyncIterator[pb.SessionRequest], context: Any
    ) -> AsyncIterator[pb.SessionResponse]:
        edge, caller = self._edge(), current_caller()
        requests = aiter(request_iterator)
        first = await anext(requests, None)
        if first is None or not first.HasField("open"):
            raise InvalidArgument("the first message on the stream opens the session")
        description, conditions = description_in(first.open), conditions_in(first.open.conditions)
        opening = asyncio.create_task(
            edge.nodes.register(caller.node_id, description, first.open.addr, conditions=conditions)
        )
        try:
            while not (await asyncio.wait([opening], timeout=IN_LINE_SECONDS))[0]:
                edge.nodes.stands_in_line(caller.node_id)
                yield pb.SessionResponse(session=pb.SessionMessage())
        finally:
            opening.cancel()  # nothing happens to one that is done
        session_id, end = opening.result()
        session = Session(edge, caller, session_id, end, first.open.kinds, first.open.layers_port)
        async with aclosing(session.messages(requests)) as messages:
            async for message in messages:
                yield message

    async def Leave(self, request: pb.LeaveRequest, context: Any) -> pb.LeaveResponse:
        await self._edge().nodes.leave(current_caller().node_id, request.session_id, for_good=request.for_good)
        return pb.LeaveResponse()

    async def Pause(self, request: pb.PauseRequest, context: Any) -> pb.PauseResponse:
        self._edge().nodes.pause(current_caller().node_id, request.session_id)
        return pb.PauseResponse()

    async def Withdraw(self, request: pb.WithdrawRequest, context: Any) -> pb.WithdrawResponse:
        await self._edge().withdraw(current_caller().node_id, request.session_id)
        return pb.WithdrawResponse()

    async def GetOwnNode(self, request: pb.GetOwnNodeRequest, context: Any) -> pb.GetOwnNodeResponse:
        seen, node_id = self._edge().store.view, current_caller().node_id
        node = seen.node(node_id)
        if node is None or seen.cluster is None:
            raise NotFound(f"node {node_id} is not part of this cluster", remedy=NodeRemoved.remedy)
        return pb.GetOwnNodeResponse(
            status=to_message(node.status, types_pb2.NodeStatus),
            description=to_message(node.description, types_pb2.NodeDescription),
            data_path_port=seen.cluster.spec.data_path_port,
        )

    async def Drain(self, request: pb.DrainRequest, context: Any) -> pb.DrainResponse:
        seconds = request.seconds if request.HasField("seconds") else None
        if seconds is not None and not 0 <= seconds < math.inf:
            raise InvalidArgument(f"a node cannot be drained within {seconds:g} s")
        return await self._edge().drain(current_caller().node_id, seconds)
