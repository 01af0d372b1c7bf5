"""Connect an agent's real session to a leader's real servicer in one process, without gRPC. For a virtual clock."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from lib.scale.sessions import Leader

from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import dispatcher_pb2 as pb


class DirectPool:
    """Stands for a `ManagerPool` and its channel. Each message takes `latency()` seconds, and is lost if the call is
    cut meanwhile. `on_request` and `on_response` see, and may change, the messages that arrive.
    """

    address = "direct"
    period: float | None = None

    def __init__(self, leader: Leader, node_id: str, latency: Callable[[], float] = float) -> None:
        self.leader = leader
        self.caller = Caller(node_id=node_id, role=Role.WORKER, expires_at=float("inf"))
        self.latency = latency
        self.on_request: Callable[[pb.SessionRequest], None] = lambda _: None
        self.on_response: Callable[[pb.SessionResponse], None] = lambda _: None
        self._call: _Call | None = None

    def cut(self) -> None:
        """End the current call, if there is one."""
        if self._call is not None:
            self._call.cancel()

    async def fail_over(self) -> None:
        """There is no other manager."""

    def channel(self) -> "DirectPool":
        return self

    def unary_unary(self, *_: Any, **__: Any) -> None:
        """Only the session's stream is served."""

    def stream_stream(self, *_: Any, **__: Any) -> Callable[[AsyncIterator[pb.SessionRequest]], "_Call"]:
        return self._begin

    def _begin(self, requests: AsyncIterator[pb.SessionRequest]) -> "_Call":
        self._call = _Call(self, requests)
        return self._call


class _Call:
    def __init__(self, pool: DirectPool, requests: AsyncIterator[pb.SessionRequest]) -> None:
        self._pool = pool
        self._responses: asyncio.Queue[pb.SessionResponse | SwarmError] = asyncio.Queue()
        self._serving = pool.leader.start(self._serve(requests))
        self._serving.add_done_callback(lambda _: self._responses.put_nowait(Unavailable("the call was cut")))

    def cancel(self) -> None:
        self._serving.cancel()

    async def __aiter__(self) -> AsyncIterator[pb.SessionResponse]:
        while not isinstance(response := await self._responses.get(), SwarmError):
            yield response
        raise response

    async def _serve(self, requests: AsyncIterator[pb.SessionRequest]) -> None:
        set_caller(self._pool.caller)
        try:
            async for response in self._pool.leader.servicer.Session(self._delayed(requests), None):
                await asyncio.sleep(self._pool.latency())
                received = pb.SessionResponse.FromString(response.SerializeToString())
                self._pool.on_response(received)
                self._responses.put_nowait(received)
        except SwarmError as error:
            self._responses.put_nowait(error)

    async def _delayed(self, requests: AsyncIterator[pb.SessionRequest]) -> AsyncIterator[pb.SessionRequest]:
        async for request in requests:
            await asyncio.sleep(self._pool.latency())
            self._pool.on_request(request)
            yield request
