"""What the agent lets the client of a relayed build decide."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.server import serve_unix
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied
from pyswarm.proto.v1 import build_pb2, build_pb2_grpc, runtime_pb2, runtime_pb2_grpc, types_pb2
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.worker.agent.relay.builds import ImageOperations, trusted_request
from pyswarm.worker.agent.relay.outbox import Outbox


def test_the_clients_tags_scope_and_tuning_do_not_reach_the_runtime() -> None:
    requested = build_pb2.BuildRequest(
        named_contexts={"docs": build_pb2.BuildContext(directory="docs")},
        arguments={"A": "1"},
        tags=["postgres:16"],
        scope="bank",
        no_image=True,
        tuning=types_pb2.Tuning(cgroup_parent="/"),
        limits=types_pb2.Resources(memory_bytes=1 << 20, swap_bytes=-1),
    )
    assert trusted_request(pb.RemoteBuild(request=requested, stack="shop")) == build_pb2.BuildRequest(
        named_contexts=requested.named_contexts,
        arguments={"A": "1"},
        scope="shop",
        is_relayed=True,
        limits=types_pb2.Resources(memory_bytes=1 << 20),
    )


def test_a_build_without_a_stack_does_not_share_the_nodes_own_cache() -> None:
    assert trusted_request(pb.RemoteBuild()).scope


@pytest.mark.parametrize(
    "fields", [{"network": "host"}, {"allows_host_network": True}, {"ulimits": [types_pb2.Ulimit(name="nice")]}]
)
def test_privileges_are_refused(fields: dict[str, Any]) -> None:
    with pytest.raises(PermissionDenied, match="cannot use"):
        trusted_request(pb.RemoteBuild(request=build_pb2.BuildRequest(**fields)))


class EchoingRuntime(runtime_pb2_grpc.RuntimeServicer, build_pb2_grpc.BuilderServicer):
    """Asks for a secret with query 2, and fails with the number of the first reply."""

    async def GetVersion(self, request: Any, context: Any) -> runtime_pb2.RuntimeVersion:
        return runtime_pb2.RuntimeVersion()

    async def BuildImage(self, inputs: Any, context: Any) -> AsyncIterator[build_pb2.BuildOutput]:
        inputs = aiter(inputs)
        await anext(inputs)
        yield build_pb2.BuildOutput(question=build_pb2.SessionQuery(number=2, secret="token"))
        raise FailedPrecondition(f"first reply: {(await anext(inputs)).answer.number}")


async def test_the_client_answers_only_its_own_queries(tmp_path_factory: pytest.TempPathFactory) -> None:
    socket, runtime, outbox = tmp_path_factory.mktemp("r") / "s", EchoingRuntime(), Outbox()
    server = await serve_unix(
        socket,
        [
            lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(runtime, server),
            lambda server: build_pb2_grpc.add_BuilderServicer_to_server(runtime, server),
        ],
    )

    async def client() -> AsyncIterator[pb.RelayInput]:
        await anext(outbox.messages())
        forged = build_pb2.SessionReply(number=1, network=build_pb2.BuildNetwork(network_namespace="other"))
        yield pb.RelayInput(replies=pb.SessionReplies(replies=[forged, build_pb2.SessionReply(number=2)]))

    try:
        async with open_unix_channel(socket) as channel:
            operations = ImageOperations(
                runtime=channel,
                manager=channel,
                stream_id="",
                worker_socket=Path(socket),
                fetch_image=lambda _: asyncio.sleep(0),
            )
            with pytest.raises(FailedPrecondition, match="first reply: 2"):
                await operations.build(pb.RemoteBuild(), client(), outbox)
    finally:
        await server.stop(None)


async def test_a_build_waits_for_the_runtime_of_a_node_that_has_just_booted(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    socket, runtime = tmp_path_factory.mktemp("r") / "s", EchoingRuntime()

    async def client() -> AsyncIterator[pb.RelayInput]:
        yield pb.RelayInput()

    async with open_unix_channel(socket) as channel:
        operations = ImageOperations(
            runtime=channel, manager=channel, stream_id="", worker_socket=socket, fetch_image=lambda _: asyncio.sleep(0)
        )
        build = asyncio.create_task(operations.build(pb.RemoteBuild(), client(), Outbox()))
        await asyncio.wait([build], timeout=0.05)
        server = await serve_unix(
            socket, [lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(runtime, server)]
        )
        try:
            with pytest.raises(PermissionDenied, match="does not serve the method"):  # only the runtime can say so
                await build
        finally:
            await server.stop(None)
