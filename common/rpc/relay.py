"""The conventions of relayed streams (relay.proto): size limits, the stream id metadata and the end marker."""

from typing import Final

from pyswarm.proto.codec.errors import from_status, to_status
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import relay_pb2 as pb

STREAM_ID_KEY: Final = "pyswarm-relay-id"

CHUNK_BYTES: Final = 256 * 1024
"""Senders combine waiting data up to this size, because the relay's cost is mostly per message."""

RELAYED_BYTES_MAX: Final = 1024 * 1024
"""The largest input that a manager relays."""

_END_TAG: Final = pb.RelayOutput(end=pb.RelayEnd()).SerializeToString()[:1]


def end_message(error: SwarmError | None = None) -> pb.RelayOutput:
    """Return an agent's last output. The agent is the client of its calls, so it cannot send a status."""
    if error is None:
        return pb.RelayOutput(end=pb.RelayEnd())
    status, message, metadata = to_status(error)
    values = {key: value.encode() if isinstance(value, str) else value for key, value in metadata}
    return pb.RelayOutput(end=pb.RelayEnd(status=status, message=message, metadata=values))


def is_end(output: bytes) -> bool:
    """Whether a serialized `RelayOutput` is the last one, without decoding it."""
    return output.startswith(_END_TAG)


def error_in(end: pb.RelayEnd) -> SwarmError | None:
    return from_status(end.status, end.message, dict(end.metadata)) if end.status else None
