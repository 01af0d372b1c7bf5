"""Build or load an image for the client of a relayed stream, and have the managers store it as a cluster image.

The client is not trusted: only the harmless fields of its request reach the runtime, and the agent itself answers the
builder's queries for a network and for base images. A result has no name on this node until the managers accept it.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

import grpc.aio

from pyswarm.common.concurrency.exception_groups import first_error
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.relay import STREAM_ID_KEY
from pyswarm.common.validation.host_settings import UNPRIVILEGED_ULIMITS
from pyswarm.proto.errors import FailedPrecondition, Internal, InvalidArgument, PermissionDenied, SwarmError
from pyswarm.proto.v1 import (
    build_pb2,
    build_pb2_grpc,
    layers_pb2,
    layers_pb2_grpc,
    local_pb2,
    local_pb2_grpc,
    relay_pb2_grpc,
    runtime_pb2,
    runtime_pb2_grpc,
    types_pb2,
)
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.worker.agent.relay.outbox import Outbox

_CLIENT_FIELDS: Final = frozenset(
    """context named_contexts dockerfile dockerfile_text target arguments labels platform no_cache no_cache_stages pull
    pull_if_possible network extra_hosts shm_bytes ulimits secrets ssh may_have_any one_at_a_time
    is_classic user_namespace""".split()  # noqa: SIM905
)
"""The fields of BuildRequest that a client decides. A new field is dropped until it is listed here."""

_ADMIN_SCOPE: Final = "(cluster)"
"""The cache scope of images that no stack owns. It is not a valid stack name."""

_RUNTIME_START_SECONDS: Final = 30.0
_NETWORK_TIMEOUT_SECONDS: Final = 60.0
_QUEUED_REPLIES_MAX: Final = 8

Inputs = AsyncIterator[pb.RelayInput]
FetchImage = Callable[[layers_pb2.AssignedImage], Awaitable[None]]


class ImageOperations:
    """The build or load of one stream. `manager` is a channel to the manager that relays it."""

    def __init__(
        self,
        *,
        runtime: grpc.aio.Channel,
        manager: grpc.aio.Channel,
        stream_id: str,
        worker_socket: Path,
        fetch_image: FetchImage,
    ) -> None:
        self._runtime = runtime
        self._exchange: Any = layers_pb2_grpc.LayerExchangeStub(runtime)
        self._manager: Any = relay_pb2_grpc.RelayAgentStub(manager)
        self._metadata = ((STREAM_ID_KEY, stream_id),)
        self._worker_socket = worker_socket
        self._fetch_image = fetch_image
        self._replies: asyncio.Queue[build_pb2.SessionReply] = asyncio.Queue(_QUEUED_REPLIES_MAX)
        self._client_queries: set[int] = set()

    async def build(self, build: pb.RemoteBuild, inputs: Inputs, outbox: Outbox) -> None:
        """`build.stack` comes from the managers. Raises SwarmError."""
        request = trusted_request(build)
        await self._wait_for_runtime()
        try:
            async with AsyncExitStack() as cleanup:
                result = await self._run_build(request, inputs, outbox, cleanup)
        except ExceptionGroup as failures:
            raise first_error(failures) from None
        offer = await self._exchange.GetOffer(layers_pb2.GetOfferRequest(digest=result.digest))
        await self._store((layers_pb2.NamedImageOffer(name=tag, offer=offer) for tag in build.request.tags), outbox)

    async def load(self, inputs: Inputs, outbox: Outbox) -> None:
        async def chunks() -> AsyncIterator[layers_pb2.LayerChunk]:
            async for message in inputs:
                yield layers_pb2.LayerChunk(data=message.input.data, is_last=message.input.close)
                if message.input.close:
                    return

        await self._wait_for_runtime()
        loaded = await self._exchange.LoadUnnamedImages(chunks())
        if not all(image.name for image in loaded.images):
            raise InvalidArgument(
                "an image in the archive has no name, so the cluster cannot store it",
                remedy="Save the images by name, as in `docker save NAME:TAG`. Nothing was stored.",
            )
        await self._store(loaded.images, outbox)

    async def _wait_for_runtime(self) -> None:
        """After a boot, the node is ready before its runtime listens."""
        await runtime_pb2_grpc.RuntimeStub(self._runtime).GetVersion(
            runtime_pb2.GetVersionRequest(), timeout=_RUNTIME_START_SECONDS, wait_for_ready=True
        )

    async def _run_build(
        self, request: build_pb2.BuildRequest, inputs: Inputs, outbox: Outbox, cleanup: AsyncExitStack
    ) -> build_pb2.BuildResult:
        call = build_pb2_grpc.BuilderStub(self._runtime).BuildImage(self._builder_inputs(request))
        cleanup.callback(call.cancel)
        result = None
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._pass_client_replies(inputs), name="build-replies")]
            async for output in call:
                if output.question.WhichOneof("kind") in ("network", "cluster_image"):
                    tasks.append(group.create_task(self._answer(output.question, cleanup), name="build-query"))
                    continue
                if output.HasField("question"):
                    self._client_queries.add(output.question.number)
                elif output.HasField("result"):
                    result = output.result
                await outbox.put(pb.RelayOutput(build=pb.BuildOutputs(outputs=[output])))
            for task in tasks:
                task.cancel()
        if result is None:
            raise Internal("the runtime ended the build without a result")
        return result

    async def _builder_inputs(self, request: build_pb2.BuildRequest) -> AsyncIterator[build_pb2.BuildInput]:
        yield build_pb2.BuildInput(request=request)
        while True:
            yield build_pb2.BuildInput(answer=await self._replies.get())

    async def _pass_client_replies(self, inputs: Inputs) -> None:
        async for message in inputs:
            for reply in message.replies.replies:
                # A reply to one of the agent's queries could name any network namespace or image.
                if reply.number in self._client_queries:
                    await self._replies.put(reply)

    async def _answer(self, query: build_pb2.SessionQuery, cleanup: AsyncExitStack) -> None:
        reply = build_pb2.SessionReply(number=query.number)
        try:
            if query.HasField("network"):
                reply.network.CopyFrom(await self._borrow_network(cleanup))
            else:
                reply.data = (await self._fetch_base_image(query.cluster_image)).encode()
                reply.missing = not reply.data
        except SwarmError as error:
            reply.error = f"{error.message}\n{error.remedy}"
        await self._replies.put(reply)

    async def _borrow_network(self, cleanup: AsyncExitStack) -> build_pb2.BuildNetwork:
        """Return a namespace on the node's default bridge, which lasts until `cleanup` is closed."""
        channel = await cleanup.enter_async_context(open_unix_channel(self._worker_socket))
        call = local_pb2_grpc.LocalNetworksStub(channel).LendNetwork(local_pb2.LendNetworkRequest())
        cleanup.callback(call.cancel)
        try:
            async with asyncio.timeout(_NETWORK_TIMEOUT_SECONDS):
                network: build_pb2.BuildNetwork = await anext(aiter(call))
        except (TimeoutError, StopAsyncIteration) as error:
            raise FailedPrecondition(
                "the build node did not provide a network for the build", remedy="Run `pyswarm doctor` on that node."
            ) from error
        return network

    async def _fetch_base_image(self, reference: str) -> str:
        """Return the pinned reference of a cluster image once this node has it; "" if the cluster has no such image."""
        request = pb.LocateImageRequest(reference=reference)
        assignment: layers_pb2.AssignedImage = await self._manager.LocateImage(request, metadata=self._metadata)
        if assignment.reference:
            await self._fetch_image(assignment)
        return assignment.reference

    async def _store(self, images: Iterable[layers_pb2.NamedImageOffer], outbox: Outbox) -> None:
        request = pb.StoreImagesRequest(images=images)
        for image in request.images:
            if image.offer.hindrance:
                raise FailedPrecondition(
                    f"cannot store {image.name} in the cluster: {image.offer.hindrance}", remedy=image.offer.remedy
                )
        await outbox.put(pb.RelayOutput(stored=await self._manager.StoreImages(request, metadata=self._metadata)))


def trusted_request(build: pb.RemoteBuild) -> build_pb2.BuildRequest:
    """Return the request for the runtime, without tags or privileges. Raises PermissionDenied."""
    requested = build.request
    privileges = ["the host's network"] * (requested.network == "host" or requested.allows_host_network)
    privileges += [f"the ulimit {limit.name}" for limit in requested.ulimits if limit.name not in UNPRIVILEGED_ULIMITS]
    if privileges:
        raise PermissionDenied(
            f"a build through a manager cannot use {privileges[0]}",
            remedy="Remove that option, or build as root on a node and run `pyswarm image push --cluster`.",
        )
    request = build_pb2.BuildRequest(
        **{field.name: value for field, value in requested.ListFields() if field.name in _CLIENT_FIELDS}
    )
    request.scope, request.is_relayed = build.stack or _ADMIN_SCOPE, True
    limits = requested.limits
    request.limits.CopyFrom(types_pb2.Resources(memory_bytes=limits.memory_bytes, nano_cpus=limits.nano_cpus))
    return request
