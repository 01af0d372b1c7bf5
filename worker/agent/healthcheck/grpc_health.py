"""One call of the gRPC health checking protocol, as bytes to send and bytes received (pure).

The protocol is grpc/health/v1/health.proto. probes.py owns the socket, which is in the task's network namespace.
"""

from typing import Final

from pyswarm.proto.codec.http2 import ReplyDecoder, Unsupported, encode_call

_METHOD: Final = "/grpc.health.v1.Health/Check"
_TIMEOUT_SECONDS_MAX: Final = 86_400.0

_SERVICE_FIELD, _STATUS_FIELD = b"\x0a", b"\x08"
"""The protobuf tags of HealthCheckRequest.service and HealthCheckResponse.status."""

_STATUSES: Final = {b"\x01": "SERVING", b"\x02": "NOT_SERVING", b"\x03": "SERVICE_UNKNOWN"}
_ERRORS: Final = {5: "the server does not know this service name", 12: "the server lacks the gRPC health service"}
_NO_STATUS: Final = "no gRPC health status: check that the port serves grpc.health.v1 without TLS, and the service name"


class HealthCall:
    """Send `request`, then `feed` the response until `outcome` has the result of the check and its reason."""

    def __init__(self, service: str, *, authority: str, timeout_seconds: float) -> None:
        name = service.encode()
        length = bytes((len(name),) if len(name) < 0x80 else (len(name) & 0x7F | 0x80, len(name) >> 7))
        timeout = min(timeout_seconds, _TIMEOUT_SECONDS_MAX)
        self.request = encode_call(
            _METHOD, _SERVICE_FIELD + length + name, timeout_seconds=timeout, authority=authority
        )
        self.outcome: tuple[bool, str] | None = None
        self._decoder = ReplyDecoder()

    def feed(self, data: bytes) -> bytes:
        """Return the bytes to send to the server."""
        try:
            acknowledgements = self._decoder.feed(data)
        except Unsupported:
            # Go's servers, among others, compress their trailers. The response before them has the status.
            message = self._decoder.message
            self.outcome = (False, _NO_STATUS) if message is None else _outcome_of(message)
            return b""
        if (reply := self._decoder.reply) is not None:
            error = _ERRORS.get(reply.status) or f"gRPC error {reply.status}: {reply.details}"
            self.outcome = (False, error) if reply.status else _outcome_of(reply.message)
        return acknowledgements


def _outcome_of(message: bytes) -> tuple[bool, str]:
    status = _STATUSES.get(message[1:2], "UNKNOWN") if message.startswith(_STATUS_FIELD) else "UNKNOWN"
    return status == "SERVING", f"gRPC health status {status}"
