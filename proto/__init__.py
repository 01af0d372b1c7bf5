"""The protocol between pyswarm's components. It imports none of them.

It holds the wire messages (`v1`), the frozen object model (`model`), the conversion between the two (`codec`) and the
gRPC transport (`rpc`). Other shared code belongs in `common`, and code that one component needs belongs in that
component.
"""

import os
import sys
from typing import Final

# TLS 1.3 only. Python gRPC cannot set a minimum version, so its TLS 1.2 cipher list is set to one suite that needs an
# RSA certificate. Ours are all ECDSA, so no 1.2 handshake finds a shared cipher. gRPC reads this on import.
_UNUSABLE_TLS_1_2_SUITE: Final = "AES128-GCM-SHA256"

IS_TLS_1_3_ONLY: Final = (
    "grpc._cython.cygrpc" not in sys.modules or os.environ.get("GRPC_SSL_CIPHER_SUITES") == _UNUSABLE_TLS_1_2_SUITE
)
"""False when gRPC was imported before this package: `rpc/tls.py` makes no credentials then."""

os.environ["GRPC_SSL_CIPHER_SUITES"] = _UNUSABLE_TLS_1_2_SUITE

# Keep gRPC core's log off the terminal: a failed call reports its cause as an error. Daemons that serve TLS capture
# that log instead (rpc/core_log.py).
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
