"""gRPC message size limits, the default deadline and flow control settings, shared by clients and servers."""

from typing import Any, Final

MESSAGE_MAX_BYTES: Final = 16 * 1024 * 1024
"""The largest request that is sent or accepted. Responses are unlimited, since they grow with the cluster."""

NO_LIMIT: Final = -1

CALL_SECONDS: Final = 15.0
"""The default timeout of a unary call."""

FLOW_CONTROL_OPTIONS: Final[tuple[tuple[str, Any], ...]] = (
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 1 << 20),
)
"""A fixed flow control window for all streams. gRPC's BDP probing would send a ping for every message received, which
was three quarters of an idle cluster's traffic.
"""


LOG_HANDOVER_SECONDS: Final = 20.0
"""How long a node that leaves or is removed may take to hand its logs to a manager. Both commands wait for it."""
