"""A BuildKit session: the connection over which this server calls the client. For files, see filesync.py."""

import asyncio
import base64
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, Generic, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import DecodeError, Message

from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError, Unavailable
from pyswarm.proto.v1 import buildkit_pb2 as buildkit
from pyswarm.proto.v1 import runtime_pb2

IDLE_TIMEOUT_SECONDS: Final = 600.0
"""A client may have to scan a great many files first, or prompt for a passphrase."""
SECRET_BYTES_MAX: Final = 500 * 1024
ID_HEADER: Final = "x-docker-expose-session-uuid"

KEY_CHARACTERS_MAX: Final = 400
_NOT_PROVIDED: Final = (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNIMPLEMENTED)

M = TypeVar("M", bound=Message)


@contextmanager
def _translate_errors(what: str) -> Iterator[None]:
    try:
        yield
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNAVAILABLE:
            raise _session_ended(what) from error
        error_type = NotFound if error.code() in _NOT_PROVIDED else FailedPrecondition
        raise error_type(f"{what}: {error.details()}", remedy="") from error
    except grpc.aio.UsageError as error:
        raise _session_ended(what) from error
    except TimeoutError as error:
        raise Unavailable(f"{what}: timed out waiting for the client", remedy="Build again.") from error
    except DecodeError as error:
        raise protocol_error(f"{what}: failed to decode the client's response") from error


def _session_ended(what: str) -> SwarmError:
    return Unavailable(f"{what}: the client's session has ended", remedy="Build again.")


def protocol_error(message: str) -> SwarmError:
    return InvalidArgument(message, remedy="This is a bug in the client.")


class Stream(Generic[M]):
    """A bidirectional gRPC stream to the client. One task may read while another writes.

    Its methods raise SwarmError, or NotFound if the client does not provide the requested item.
    """

    def __init__(self, call: Any, message_type: type[M], what: str) -> None:
        self._call = call
        self._message_type = message_type
        self.what = what

    async def read(self, seconds: float | None = IDLE_TIMEOUT_SECONDS) -> M | None:
        """Return None at the end of the stream."""
        with _translate_errors(self.what):
            async with asyncio.timeout(seconds):
                data = await self._call.read()
            return self._message_type.FromString(data) if isinstance(data, bytes) else None

    async def write(self, message: M) -> None:
        with _translate_errors(self.what):
            async with asyncio.timeout(IDLE_TIMEOUT_SECONDS):
                try:
                    await self._call.write(message.SerializeToString())
                except (asyncio.InvalidStateError, grpc.aio.AioRpcError) as error:
                    reason = await self._call.details() or "the client closed the stream"
                    raise FailedPrecondition(f"{self.what}: {reason}", remedy="") from error

    async def end_writing(self) -> None:
        with _translate_errors(self.what):
            await self._call.done_writing()

    async def finish(self) -> None:
        """Close the sending side, and wait until the client has accepted everything."""
        await self.end_writing()
        if await self.read() is not None:
            raise protocol_error(f"{self.what}: the client sent data after the end of the stream")


class Session:
    """A client's session. `key` is BuildKit's shared key, which is the same for every build of one directory."""

    def __init__(self, channel: grpc.aio.Channel, key: str) -> None:
        self._channel: Any = channel  # gRPC's type stubs wrongly require serializers
        self.key = key

    @contextmanager
    def stream(self, method: str, kind: type[M], what: str, metadata: Sequence[tuple[str, str]]) -> Iterator[Stream[M]]:
        """Open a stream to the client. `what` is the prefix of the stream's error messages."""
        for _, value in metadata:
            if not (value.isascii() and value.isprintable()):
                raise InvalidArgument(f"{what}: invalid name {value!r}", remedy="Use a printable ASCII name.")
        with _translate_errors(what):
            call = self._channel.stream_stream(method)(metadata=tuple(metadata))
        try:
            yield Stream(call, kind, what)
        finally:
            call.cancel()

    async def _call(self, method: str, request: Message, response_type: type[M], what: str) -> M | None:
        try:
            with _translate_errors(what):
                async with asyncio.timeout(IDLE_TIMEOUT_SECONDS):
                    data: bytes = await self._channel.unary_unary(method)(request.SerializeToString())
                return response_type.FromString(data)
        except NotFound:
            return None

    async def secret(self, name: str) -> bytes | None:
        response = await self._call(
            "/moby.buildkit.secrets.v1.Secrets/GetSecret",
            buildkit.GetSecretRequest(ID=name),
            buildkit.GetSecretResponse,
            f"secret {name}",
        )
        if response is not None and len(response.data) > SECRET_BYTES_MAX:
            raise InvalidArgument(f"secret {name} is larger than 500 KiB", remedy="Mount it from a --build-context.")
        return None if response is None else response.data

    async def login(self, registry: str) -> runtime_pb2.RegistryLogin | None:
        host = "registry-1.docker.io" if registry == "docker.io" else registry
        response = await self._call(
            "/moby.filesync.v1.Auth/Credentials",
            buildkit.CredentialsRequest(Host=host),
            buildkit.CredentialsResponse,
            f"failed to get credentials for {registry}",
        )
        if response is None or not response.Secret:
            return None
        if not response.Username:
            return runtime_pb2.RegistryLogin(identity_token=response.Secret)
        return runtime_pb2.RegistryLogin(
            password=base64.b64encode(f"{response.Username}:{response.Secret}".encode()).decode()
        )

    async def has_agent(self, name: str) -> bool:
        request = buildkit.CheckAgentRequest(ID=name)
        try:
            return await self._call("/moby.sshforward.v1.SSH/CheckAgent", request, buildkit.Empty, "ssh") is not None
        except FailedPrecondition:
            return False  # clients return no specific status for an unknown id

    async def upload(self, path: str) -> AsyncGenerator[bytes, None]:
        """Yield the context that the client reads from its standard input."""
        metadata = [("urlpath", path), ("urlhost", "buildkit-session")]
        with self.stream(
            "/moby.upload.v1.Upload/Pull", buildkit.BytesMessage, "failed to read the context", metadata
        ) as stream:
            while (chunk := await stream.read()) is not None:
                yield chunk.data
