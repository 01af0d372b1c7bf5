"""Map errors to HTTP statuses and messages. Clients match on Docker's wording, so it comes before our remedy."""

from collections.abc import Mapping
from typing import Final

from pyswarm.common.printable import escape_message
from pyswarm.proto import errors
from pyswarm.proto.errors import SwarmError


class HttpError(SwarmError):
    """An error with an explicit HTTP status, for when the status of an error class would be wrong."""

    def __init__(self, status: int, message: str, *, remedy: str | None = None) -> None:
        super().__init__(message, remedy=remedy)
        self.status = status


class ClientDisconnected(Exception):
    """The connection is closed or unusable, so no response can be sent."""


_STATUS_BY_ERROR: Final[Mapping[type[SwarmError], int]] = {
    errors.InvalidArgument: 400,
    errors.PermissionDenied: 403,
    errors.NotFound: 404,
    errors.AlreadyExists: 409,
    errors.NotAManager: 503,
    errors.NotLeader: 503,
    errors.NodeRemoved: 503,
    errors.Locked: 503,
    errors.Unavailable: 503,
}


def status_of(error: SwarmError, *, precondition: int = 409) -> int:
    """Return the HTTP status for an error. `precondition` is the route's status for a FailedPrecondition."""
    if isinstance(error, HttpError):
        return error.status
    for kind in type(error).__mro__:
        if kind in _STATUS_BY_ERROR:
            return _STATUS_BY_ERROR[kind]
    return precondition if isinstance(error, errors.FailedPrecondition) else 500


def message_of(error: SwarmError) -> str:
    """Return the message for a client. Docker's CLI prints it as it is, so control characters are escaped here."""
    message = error.message
    if isinstance(error, errors.OutOfSequence):
        message = "rpc error: code = Unknown desc = update out of sequence"
    # The runtime's messages begin in lower case.
    elif isinstance(error, errors.NotFound) and message.startswith(("no such container", "no such image")):
        message = "N" + message[1:]
    if error.remedy:
        message += f" {error.remedy}" if message.endswith((".", "?", "!")) else f". {error.remedy}"
    return escape_message(message)
