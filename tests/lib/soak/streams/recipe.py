"""What it takes to bring a streaming call midway, and how a client leaves it."""

import enum
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Protocol

WAYS = ("closes", "is killed", "stalls")

DIRECT_BYTES = 4 << 10
"""More than a gRPC server can send ahead to this client, whose flow control window is a quarter of that."""
RELAYED_BYTES = 8 << 20
"""More than the buffers of a call that passes through other daemons."""
UPLOAD_BYTES = 3 << 19
"""More than a daemon's flow control window, so that it has begun to read once this much is sent."""


class Need(enum.Enum):
    CLUSTER = "a second host; a lab of one also goes without a proxy and a backup target"
    POOL = "room for the pools of cluster volumes on two hosts"


class OpenCall(Protocol):
    def ending(self) -> str:
        """Return how the call has ended, or "" if it has not."""

    async def read(self) -> int | None:
        """Return the size of the next part of the response, or None at its end."""

    def close(self) -> None: ...


@dataclass(frozen=True)
class Recipe:
    """`start` takes the `StreamsWorld`, and returns once the call is midway.

    The call must then wait for ever, or have `remaining_bytes` left to send. That is 0 for a response which is too
    short to tell. A call that `is_costly` is abandoned in only one way for each round.
    """

    start: Callable[[Any], Awaitable[OpenCall]]
    remaining_bytes: int
    need: Need | None = None
    is_costly: bool = False
