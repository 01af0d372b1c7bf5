"""A node for `user_cluster` that runs nothing, and records what managers send to its agent and the leader's runtime."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc.aio
from google.protobuf.message import Message
from lib.managers.user_cluster import UserCluster
from lib.specs.builders import a_node

from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.lazy_service import lazy_service
from pyswarm.common.rpc.relay import STREAM_ID_KEY, end_message
from pyswarm.common.rpc.server import serve_unix
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import dispatcher_pb2, logs_pb2, relay_pb2, runtime_pb2, types_pb2
from pyswarm.proto.v1.dispatcher_pb2_grpc import DispatcherStub
from pyswarm.proto.v1.logs_pb2_grpc import LogBrokerStub
from pyswarm.proto.v1.relay_pb2_grpc import RelayAgentStub


class RecordingNode:
    def __init__(self, cluster: UserCluster) -> None:
        self.received: list[Message] = []
        self.id, self._certificates = cluster.add_node(cluster.root_ca.join_tokens.worker)
        self._leader = cluster.leader

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        service = lazy_service(runtime_pb2, "Runtime", lambda: _Runtime(self.received))
        runtime = await serve_unix(self._leader.paths.runtime_socket, [service])
        try:
            async with self._connect(self._leader.address) as channel, asyncio.TaskGroup() as group:
                tasks = [group.create_task(self._keep_session(channel)), group.create_task(self._listen(channel))]
                yield
                for task in tasks:
                    task.cancel()
        finally:
            await runtime.stop(None)

    def _connect(self, address: str) -> grpc.aio.Channel:
        return open_channel(address, channel_credentials(lambda: self._certificates))

    async def _keep_session(self, channel: grpc.aio.Channel) -> None:
        async def requests() -> AsyncIterator[dispatcher_pb2.SessionRequest]:
            description = to_message(a_node().description, types_pb2.NodeDescription)
            yield dispatcher_pb2.SessionRequest(open={"description": description})
            while True:
                await asyncio.sleep(1)
                yield dispatcher_pb2.SessionRequest(heartbeat={})

        async for response in DispatcherStub(channel).Session(requests()):
            self.received.append(response)

    async def _listen(self, channel: grpc.aio.Channel) -> None:
        request = logs_pb2.ListenSubscriptionsRequest(answers_paths=True, answers_relays=True, searches=True)
        async with asyncio.TaskGroup() as group:
            async for instruction in LogBrokerStub(channel).ListenSubscriptions(request):
                self.received.append(instruction)
                if instruction.HasField("relay"):
                    group.create_task(self._accept(instruction.relay))

    async def _accept(self, invitation: logs_pb2.RelayInvitation) -> None:
        """Read a relayed stream's input, and then report success."""
        async with self._connect(invitation.address) as channel:
            stub, metadata = RelayAgentStub(channel), ((STREAM_ID_KEY, invitation.stream_id),)
            with suppress(NotFound):  # the stream has ended, or Relay.Authorize was called without one
                async for message in stub.ReceiveInput(relay_pb2.ReceiveRelayInputRequest(), metadata=metadata):
                    self.received.append(message)
                await stub.SendOutput(iter([end_message()]), metadata=metadata)


class _Runtime:
    def __init__(self, received: list[Message]) -> None:
        self._received = received

    def __getattr__(self, _method: str) -> Any:
        return self._record

    async def _record(self, request: Message, _context: Any) -> None:
        self._received.append(request)
        raise NotFound("this runtime has nothing")
