"""The gRPC stream of one session: sends requests, and demultiplexes responses into queues that do not block each other.

A response is delivered even while a session message is being handled or assignments wait for the runtime.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import TypeVar

from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import dispatcher_pb2_grpc

ASSIGNMENTS_WAITING_MAX = 100
"""How many incremental updates may wait for the runtime to come up. Beyond that, a new session is opened."""

SEND_QUEUE_MAX = 6
"""One each of: open request, heartbeat, reports, receipt, network problems, and end of stream."""

T = TypeVar("T")


class SessionEnded(Unavailable):
    """The managers ended the session: a change of leader, or another session of this node."""


class SessionStream:
    def __init__(self, stub: "dispatcher_pb2_grpc.DispatcherAsyncStub") -> None:
        self._outgoing: asyncio.Queue[pb.SessionRequest | None] = asyncio.Queue(SEND_QUEUE_MAX)
        self._queued_one_way: dict[str | None, pb.SessionRequest] = {}
        """The queued requests that get no response, by kind."""
        self._call = stub.Session(self._requests())
        self._responses = aiter(self._call)
        self.last_received_at = asyncio.get_running_loop().time()
        """When anything last came from the managers, on the loop's clock."""
        self.requests = 0
        """How many heartbeats and reports were sent."""
        self.heartbeats: asyncio.Queue[pb.HeartbeatResponse] = asyncio.Queue(1)
        self.reports: asyncio.Queue[pb.UpdateTaskStatusResponse] = asyncio.Queue(1)
        self.assignments: asyncio.Queue[pb.AssignmentsMessage] = asyncio.Queue(ASSIGNMENTS_WAITING_MAX)
        self.session_messages: asyncio.Queue[pb.SessionMessage] = asyncio.Queue(1)
        """Only the latest session message is kept, since each one replaces the previous one."""

    def send(self, request: pb.SessionRequest) -> None:
        """Send a request. Only one heartbeat and one batch of reports may be unanswered at a time."""
        self.requests += not request.HasField("open")
        self._outgoing.put_nowait(request)

    def send_one_way(self, request: pb.SessionRequest) -> None:
        """Send a request that gets no response. It replaces a queued one of the same kind."""
        queued = self._queued_one_way.setdefault(request.WhichOneof("what"), request)
        if queued is request:
            self._outgoing.put_nowait(request)
        else:
            queued.CopyFrom(request)

    async def opening(self) -> pb.SessionMessage:
        """Return the next message of a session that is not open yet. Raises SessionEnded."""
        async for response in self._responses:
            return response.session
        raise SessionEnded("the manager did not open a session")

    async def listen(self) -> None:
        """Dispatch incoming messages to their queues until the stream ends. Always ends by raising."""
        now = asyncio.get_running_loop().time
        parts: pb.AssignmentsMessage | None = None
        async for response in self._responses:
            self.last_received_at = now()
            kind = response.WhichOneof("what")
            if kind == "heartbeat":
                _enqueue(self.heartbeats, response.heartbeat)
            elif kind == "reports":
                _enqueue(self.reports, response.reports)
            elif kind == "session":
                if self.session_messages.full():
                    self.session_messages.get_nowait()
                self.session_messages.put_nowait(response.session)
            elif kind == "assignments":
                if parts is None:
                    parts = response.assignments
                else:
                    parts.MergeFrom(response.assignments)
                if not response.assignments.is_continued:
                    _enqueue(self.assignments, parts)
                    parts = None
        raise SessionEnded("the manager ended the session")

    def close(self) -> None:
        """End the call, and with it the session."""
        self._call.cancel()
        self._outgoing.put_nowait(None)

    async def _requests(self) -> AsyncIterator[pb.SessionRequest]:
        while (request := await self._outgoing.get()) is not None:
            self._queued_one_way.pop(request.WhichOneof("what"), None)
            yield request


def _enqueue(queue: asyncio.Queue[T], message: T) -> None:
    if queue.full():
        raise SessionEnded("the managers sent more messages than this node can queue; opening a new session")
    queue.put_nowait(message)
