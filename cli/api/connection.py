"""What the parts of the client share: its settings, and a channel that says when it is used after its block."""

from typing import Any

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import FailedPrecondition


class ConnectedClient(ControlClient):
    def __init__(self, channel: Any, settings: Settings) -> None:
        super().__init__(channel)
        self._settings = settings


class ClosableChannel:
    """Refuses calls after the client's block. The closed channel's own errors do not name the mistake."""

    def __init__(self, channel: Any) -> None:
        self._channel = channel
        self.is_closed = False

    def __getattr__(self, name: str) -> Any:
        require_open(self)
        return getattr(self._channel, name)


def require_open(channel: Any) -> None:
    if isinstance(channel, ClosableChannel) and channel.is_closed:
        raise FailedPrecondition(
            "the client is closed", remedy="Use it only inside its `async with pyswarm.connect_async()` block."
        )
