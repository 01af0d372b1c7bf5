"""Translate gRPC core's TLS handshake errors into a plain reason and a remedy (pure).

The core nests OpenSSL's error names in long status texts. An operator needs to know which of a handful of causes
applies, and whether it is the clock.
"""

from typing import Final

from msgspec import Struct

from pyswarm.proto.errors import CLOCK_REMEDY
from pyswarm.proto.errors import Reason as ErrorReason

OTHER_CLUSTER: Final = "Do both machines belong to the same cluster? `pyswarm info` shows it on each."


class Reason(Struct, frozen=True):
    """`text` completes "the handshake failed: …" about the other side; `remedy` may be empty."""

    text: str
    remedy: str = ""
    code: str = ""
    """The `reason` of the error that reports it."""


HUNG_UP: Final = Reason("it closed the connection during the TLS handshake")
"""Nothing was refused: the other side ended the connection. Load balancer probes and port scans cause this."""

_REASONS: Final[tuple[tuple[str, Reason], ...]] = (
    ("PEER_DID_NOT_RETURN_A_CERTIFICATE", Reason("it presented no certificate")),
    ("certificate has expired", Reason("its certificate has expired", CLOCK_REMEDY)),
    ("certificate is not yet valid", Reason("its certificate is not valid yet", CLOCK_REMEDY)),
    ("Hostname Verification Check failed", Reason("its certificate is not a manager's")),
    ("Peer name swarm-manager is not in peer certificate", Reason("its certificate is not a manager's")),
    (
        "CERTIFICATE_VERIFY_FAILED",
        Reason("its certificate is not from this cluster", OTHER_CLUSTER, ErrorReason.OTHER_CLUSTER),
    ),
    (
        "ALERT_UNKNOWN_CA",
        Reason("it does not accept this cluster's certificate", OTHER_CLUSTER, ErrorReason.OTHER_CLUSTER),
    ),
    ("ALERT_CERTIFICATE_EXPIRED", Reason("it considers this node's certificate expired", CLOCK_REMEDY)),
    ("ALERT_CERTIFICATE_REQUIRED", Reason("it requires a certificate")),
    ("ALERT_BAD_CERTIFICATE", Reason("it does not accept this node's certificate")),
    ("ALERT_CERTIFICATE_UNKNOWN", Reason("it does not accept this node's certificate")),
    ("NO_SHARED_CIPHER", Reason("it does not offer TLS 1.3")),
    ("UNSUPPORTED_PROTOCOL", Reason("it does not offer TLS 1.3")),
    ("ALERT_HANDSHAKE_FAILURE", Reason("it and this machine have no version of TLS in common")),
    ("ALERT_PROTOCOL_VERSION", Reason("it does not speak TLS 1.3")),
    ("HTTP_REQUEST", Reason("it speaks HTTP without TLS")),
    ("HTTPS_PROXY_REQUEST", Reason("it speaks HTTP without TLS")),
    ("WRONG_VERSION_NUMBER", Reason("it does not speak TLS")),
    ("Cannot check peer: missing selected ALPN property", Reason("it speaks TLS, but not gRPC")),
    ("Handshake timed out", Reason("it did not finish the TLS handshake in time")),
    ("Socket closed", HUNG_UP),
    ("FD Shutdown", HUNG_UP),
    ("Endpoint closing", HUNG_UP),
    ("Shutting down endpoint", HUNG_UP),
    ("handshaker shutdown", HUNG_UP),
    ("Connection reset", HUNG_UP),
    ("Broken pipe", HUNG_UP),
)


def tls_reason(report: str) -> Reason | None:
    """Return the reason in a gRPC core error, or None if it is not a known handshake failure."""
    tls_keywords = ("handshake", "ssl", "peer", "verification check")
    if not any(word in report.lower() for word in tls_keywords):
        return None
    return next((reason for phrase, reason in _REASONS if phrase in report), None)
