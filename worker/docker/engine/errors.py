"""Translate the Engine's error responses into pyswarm's errors (pure)."""

from http import HTTPStatus
from typing import Final

from pyswarm.common.docker_api.json_object import JsonObject, parse_json
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    SwarmError,
    Unavailable,
)

ENGINE_LOG_REMEDY: Final = "See Docker Engine's log on the node (`journalctl -u docker`, or Windows' Application log)."
MESSAGE_CHARACTERS_MAX: Final = 2000


class EngineConflict(FailedPrecondition):
    """409: the name is taken, or the container's state does not allow the request."""


class EngineFailure(FailedPrecondition):
    """500: the Engine tried and failed. It uses this status for most causes, so only the message tells which."""


def error_of_response(status: int, body: bytes, action: str) -> SwarmError:
    """Return the error for a failed request. `action` completes the sentence "Docker Engine failed to ..."."""
    message = f"Docker Engine failed to {action}: {_message_of(body) or f'HTTP status {status}'}"
    match status:
        case HTTPStatus.BAD_REQUEST:
            return InvalidArgument(message, remedy="Change the service, or constrain it to other nodes.")
        case HTTPStatus.UNAUTHORIZED | HTTPStatus.FORBIDDEN:
            return PermissionDenied(message, remedy="Check Docker Engine's authorization plugins and registry logins.")
        case HTTPStatus.NOT_FOUND:
            return NotFound(message)
        case HTTPStatus.CONFLICT:
            return EngineConflict(message)
        case HTTPStatus.NOT_IMPLEMENTED:
            return FailedPrecondition(message, remedy="Change the service, or constrain it to other nodes.")
        case HTTPStatus.BAD_GATEWAY | HTTPStatus.SERVICE_UNAVAILABLE | HTTPStatus.GATEWAY_TIMEOUT:
            return Unavailable(message, remedy=ENGINE_LOG_REMEDY)
        case _:
            return EngineFailure(message, remedy=ENGINE_LOG_REMEDY)


def _message_of(body: bytes) -> str:
    try:
        text = JsonObject(parse_json(body)).text("message")
    except InvalidArgument:
        text = body.decode(errors="replace")  # a proxy's response, or an old Engine's
    return text.strip()[:MESSAGE_CHARACTERS_MAX]
