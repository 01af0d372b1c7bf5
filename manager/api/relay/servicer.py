"""The Relay and RelayAgent services.

Their handlers are registered by hand, because streams are passed on as bytes.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any, Final, Unpack

import grpc

from pyswarm.common.rpc.forward import LeaderForwarder
from pyswarm.common.rpc.handlers import ReportedRefusal
from pyswarm.common.rpc.identity import current_caller
from pyswarm.common.rpc.relay import STREAM_ID_KEY
from pyswarm.manager.api.access.relay import KEPT_FILE_ACTIONS
from pyswarm.manager.api.audit.auditor import current_call, note_request
from pyswarm.manager.api.audit.recorder import OpenChannel, Recorder
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.api.relay.authorizer import Authorizer
from pyswarm.manager.api.relay.builds import ClusterBuilds
from pyswarm.manager.api.relay.images import RelayedImages
from pyswarm.manager.api.relay.relay import Relay
from pyswarm.manager.api.servicer import StoreAccess
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.proto.errors import NoLeader, OutcomeUnknown, PermissionDenied, Unavailable
from pyswarm.proto.model.objects import Task
from pyswarm.proto.v1 import layers_pb2
from pyswarm.proto.v1 import relay_pb2 as pb

_AUTHORIZE: Final = "/pyswarm.v1.Relay/Authorize"
_LOCATE_IMAGE: Final = "/pyswarm.v1.Relay/LocateImageForClient"
_STORE_IMAGES: Final = "/pyswarm.v1.Relay/StoreImagesForClient"
_WITHOUT_QUORUM: Final = "`pyswarm container exec` on the task's node needs no quorum."


class RelayServicer:
    def __init__(
        self,
        *,
        broker: LogBroker,
        recorder: Recorder,
        forwarder: LeaderForwarder,
        open_channel: OpenChannel,
        dispatcher: Callable[[], Dispatcher | None],
        **access: Unpack[StoreAccess],
    ) -> None:
        store, consensus = access["store"], access["consensus"]
        self._forwarder = forwarder
        self._relay = Relay(store=store, consensus=consensus, entropy=access["entropy"])
        self._authorizer = Authorizer(store=store, consensus=consensus, broker=broker, recorder=recorder)
        self._builds = ClusterBuilds(
            self._relay.streams, consensus=consensus, recorder=recorder, open_channel=open_channel
        )
        self._images = RelayedImages(recorder=recorder, dispatcher=dispatcher, **access)
        self._authorize_handler = grpc.unary_unary_rpc_method_handler(
            self.Authorize, pb.AuthorizeRelayRequest.FromString, pb.RelayedTask.SerializeToString
        )
        self._local_handlers = {
            _LOCATE_IMAGE: _locate_handler(lambda request, _: self._images.locate(request)),
            _STORE_IMAGES: _store_handler(lambda request, _: self._images.store(request)),
        }

    def add_to_server(self, server: Any) -> None:
        for_clients: dict[str, Any] = {
            "Open": grpc.stream_stream_rpc_method_handler(self.Open),
            "ListProcesses": grpc.unary_unary_rpc_method_handler(
                self.ListProcesses, pb.TopTaskRequest.FromString, pb.TopTaskResponse.SerializeToString
            ),
            "Authorize": self._authorize_handler,
            "LocateImageForClient": _locate_handler(self.LocateImageForClient),
            "StoreImagesForClient": _store_handler(self.StoreImagesForClient),
        }
        for name in ("ListBuilds", "CancelBuild", "RelayedBuilds"):
            decode = getattr(pb, f"{name}Request").FromString
            for_clients[name] = grpc.unary_unary_rpc_method_handler(
                getattr(self._builds, name), decode, lambda response: response.SerializeToString()
            )
        for_agents: dict[str, Any] = {
            "ReceiveInput": grpc.unary_stream_rpc_method_handler(self.ReceiveInput),
            "SendOutput": grpc.stream_unary_rpc_method_handler(self.SendOutput),
            "LocateImage": _locate_handler(self.LocateImage),
            "StoreImages": _store_handler(self.StoreImages),
        }
        server.add_generic_rpc_handlers(
            [
                grpc.method_handlers_generic_handler("pyswarm.v1.Relay", for_clients),
                grpc.method_handlers_generic_handler("pyswarm.v1.RelayAgent", for_agents),
            ]
        )

    @property
    def relayed_bytes(self) -> int:
        """The bytes relayed in both directions since this manager started."""
        return self._relay.relayed_bytes

    async def query_storage(self, node_id: str, query: bytes) -> bytes:
        """Return a node's answer to a request of node_storage.proto. For leader-only methods, which check the rights.

        Raises NotFound, Unavailable (the node is down), FailedPrecondition (Docker Engine), or the node's own error.
        """
        request = pb.RelayRequest(storage_query=query)
        return await self._relay.query_node(request, lambda id: self._authorizer.invite_node(id, node_id))

    async def check_paths(self, node_id: str, query: bytes) -> bytes:
        """Return a node's answer to a query of path_checks.proto. Otherwise like `query_storage`."""
        request = pb.RelayRequest(path_check=query)
        return await self._relay.query_node(request, lambda id: self._authorizer.invite_node(id, node_id))

    async def query_port(self, task: Task, port: int, data: bytes) -> bytes:
        """Send a request to a TCP port inside a task, and return the response. Otherwise like `query_storage`."""
        return await self._relay.query_port(
            port, data, lambda id: self._authorizer.invite_node(id, task.node_id, task.id)
        )

    async def Open(self, requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
        async with aclosing(self._relay.open(aiter(requests), partial(self._ask_leader, context))) as outputs:
            async for output in outputs:
                yield output

    async def ListProcesses(self, request: pb.TopTaskRequest, context: Any) -> pb.TopTaskResponse:
        return await self._relay.list_processes(request, partial(self._ask_leader, context))

    async def Authorize(self, request: pb.AuthorizeRelayRequest, _context: Any) -> pb.RelayedTask:
        if request.request.HasField("build") or request.request.HasField("load"):
            return await self._authorizer.authorize_image_operation(
                request.stream_id, request.request, self._images, self._builds
            )
        if request.request.WhichOneof("operation") in KEPT_FILE_ACTIONS:
            return await self._authorizer.authorize_kept_files(request.stream_id, request.request)
        return await self._authorizer.authorize(request.stream_id, request.request)

    async def LocateImageForClient(self, request: pb.LocateImageRequest, _context: Any) -> layers_pb2.AssignedImage:
        _check_forwarded()
        return await self._images.locate(request)

    async def StoreImagesForClient(
        self, request: pb.StoreImagesRequest, _context: Any
    ) -> layers_pb2.ListClusterImagesResponse:
        _check_forwarded()
        return await self._images.store(request)

    async def ReceiveInput(self, _request: bytes, context: Any) -> AsyncIterator[bytes]:
        async with aclosing(self._relay.inputs_for_agent(_stream_id(context))) as inputs:
            async for message in inputs:
                yield message

    async def SendOutput(self, requests: AsyncIterator[bytes], context: Any) -> bytes:
        await self._relay.take_outputs(_stream_id(context), requests)
        return pb.SendRelayOutputResponse().SerializeToString()

    async def LocateImage(self, request: pb.LocateImageRequest, context: Any) -> layers_pb2.AssignedImage:
        stream = self._relay.streams.image_stream(_stream_id(context))
        completed = pb.LocateImageRequest(reference=request.reference, node_id=stream.task.node_id)
        response = await stream.run_as_client(self._call_leader(_LOCATE_IMAGE, completed.SerializeToString(), context))
        return layers_pb2.AssignedImage.FromString(response)

    async def StoreImages(self, request: pb.StoreImagesRequest, context: Any) -> layers_pb2.ListClusterImagesResponse:
        stream = self._relay.streams.image_stream(_stream_id(context))
        build, is_build = stream.request.build, stream.request.HasField("build")
        if is_build and not {image.name for image in request.images} <= set(build.request.tags):
            raise PermissionDenied("the node tried to store an image under a name that its client did not request")
        completed = pb.StoreImagesRequest(
            images=request.images,
            node_id=stream.task.node_id,
            stack=build.stack,
            inputs_digest=build.inputs_digest,
            is_build=is_build,
        )
        response = await stream.run_as_client(self._call_leader(_STORE_IMAGES, completed.SerializeToString(), context))
        return layers_pb2.ListClusterImagesResponse.FromString(response)

    async def _call_leader(self, method: str, request: bytes, context: Any) -> bytes:
        """Make a call for a stream's client, in a copy of its context."""
        if (call := current_call.get()) is not None:
            current_call.set(replace(call, method=method))  # names the audit record's action if this is the leader
        try:
            return await self._forwarder.call_leader(method, self._local_handlers[method], request, context)
        except PermissionDenied as error:
            raise ReportedRefusal(error) from error  # it is the client's, and must not be recorded as the node's

    async def _ask_leader(self, context: Any, stream_id: str, request: pb.RelayRequest) -> pb.RelayedTask:
        """Have the leader authorize a stream. The agent gets the request only later, so a failure starts nothing."""
        note_request(request)
        encoded = pb.AuthorizeRelayRequest(stream_id=stream_id, request=request).SerializeToString()
        try:
            response = await self._forwarder.call_leader(_AUTHORIZE, self._authorize_handler, encoded, context)
        except NoLeader as error:
            if not request.target:
                raise
            raise NoLeader(error.message, remedy=f"{NoLeader.remedy} {_WITHOUT_QUORUM}") from error
        except OutcomeUnknown as error:
            # Not retried here: the former leader may have sent an invitation with this id.
            remedy = f"Nothing was started in the task, so try again. {_WITHOUT_QUORUM}"
            remedy = remedy if request.target else "Nothing was started, so try again."
            raise Unavailable(error.message, remedy=remedy) from error
        return pb.RelayedTask.FromString(response)


def _check_forwarded() -> None:
    """A client that called the leader itself could put its own name on any digest, and so read that image."""
    if not current_caller().via_node_id:
        raise PermissionDenied(
            "only the manager that relays a build or load may make this call", remedy="Use Relay.Open."
        )


def _locate_handler(behaviour: Any) -> Any:
    return grpc.unary_unary_rpc_method_handler(
        behaviour, pb.LocateImageRequest.FromString, layers_pb2.AssignedImage.SerializeToString
    )


def _store_handler(behaviour: Any) -> Any:
    return grpc.unary_unary_rpc_method_handler(
        behaviour, pb.StoreImagesRequest.FromString, layers_pb2.ListClusterImagesResponse.SerializeToString
    )


def _stream_id(context: Any) -> str:
    return str(dict(context.invocation_metadata()).get(STREAM_ID_KEY, ""))
