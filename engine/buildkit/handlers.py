"""Wrap plain methods as gRPC handlers. Errors carry the status details from which clients print a source excerpt."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, asynccontextmanager
from typing import Any, Final

import grpc
from google.protobuf.message import DecodeError, Message

from pyswarm.engine.buildkit.grpc_bridge import Pipe
from pyswarm.engine.buildkit.solver import SolveFailed
from pyswarm.engine.buildkit.status import status_of_error
from pyswarm.engine.http.errors import ClientDisconnected
from pyswarm.proto.errors import InvalidArgument, SwarmError
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

_CODES: Final = {code.value[0]: code for code in grpc.StatusCode if code is not grpc.StatusCode.OK}


@asynccontextmanager
async def _abort_on_error(context: Any) -> AsyncIterator[None]:
    try:
        yield
        return
    except SolveFailed as error:
        failure = error.failure
    except SwarmError as error:
        failure = status_of_error(error)
    except DecodeError:
        failure = status_of_error(
            InvalidArgument("failed to decode the request", remedy="This is a bug in the client.")
        )
    code = _CODES.get(failure.code, grpc.StatusCode.UNKNOWN)
    await context.abort(code, failure.message, (("grpc-status-details-bin", failure.SerializeToString()),))


def unary_handler(method: Callable[[Any, str], Awaitable[Message]], request_type: type[Message]) -> Any:
    """`method` also receives the id of the build that the call belongs to."""

    async def handle(data: bytes, context: Any) -> bytes:
        async with _abort_on_error(context):
            build = dict(context.invocation_metadata()).get("buildkit-controlapi-buildid", "")
            return (await method(request_type.FromString(data), build)).SerializeToString()

    return grpc.unary_unary_rpc_method_handler(handle)


def server_stream_handler(method: Callable[[Any], AsyncGenerator[Message, None]], request_type: type[Message]) -> Any:
    async def handle(data: bytes, context: Any) -> None:
        async with _abort_on_error(context), aclosing(method(request_type.FromString(data))) as responses:
            async for response in responses:
                await context.write(response.SerializeToString())

    return grpc.unary_stream_rpc_method_handler(handle)


def tunnel_handler(method: Callable[[Mapping[str, str], Pipe], Awaitable[None]]) -> Any:
    """Wrap a bidirectional call that tunnels a connection. `method` receives the call's metadata."""

    async def handle(_: object, context: Any) -> None:
        async with _abort_on_error(context):
            await method(dict(context.invocation_metadata()), _CallPipe(context))

    return grpc.stream_stream_rpc_method_handler(handle)


class _CallPipe:
    def __init__(self, context: Any) -> None:
        self._context = context

    async def read(self) -> bytes:
        while isinstance(message := await self._context.read(), bytes):
            if data := buildkit.BytesMessage.FromString(message).data:
                return data
        return b""

    async def write(self, data: bytes) -> None:
        try:
            await self._context.write(buildkit.BytesMessage(data=data).SerializeToString())
        except grpc.aio.BaseError as error:
            raise ClientDisconnected from error
