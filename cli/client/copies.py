"""Client for the Copies service: whether a stack runs on a copy of another one's data."""

from typing import Any

from msgspec import Struct

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.v1 import copies_pb2 as pb


class CopyStatus(Struct, frozen=True):
    """The message in copies.proto describes the fields."""

    source: str = ""
    allowed: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    created_at: float = 0.0
    filled_at: float = 0.0
    is_rehearsal: bool = False


async def get_copy(client: ControlClient, stack: str) -> CopyStatus | None:
    """Return None unless the stack is a copy. Raises SwarmError."""
    stub: Any = service_stub(client.channel, pb, "Copies")
    response = await stub.GetCopy(pb.GetCopyRequest(stack=stack), timeout=CALL_TIMEOUT_SECONDS)
    return from_message(response.copy, CopyStatus) if response.HasField("copy") else None
