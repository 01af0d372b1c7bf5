"""The protocol between daemons and clients: wire messages (`v1`), the frozen object model (`model`), and their
translation (`codec`).

It imports no other package of ours. The gRPC transport is in `common.rpc`. Importing this package configures gRPC.
"""

import os
import sys
from typing import Final

# TLS 1.3 only. Python gRPC cannot set a minimum version, so its TLS 1.2 cipher list is set to one suite that needs an
# RSA certificate. Ours are all ECDSA, so no 1.2 handshake finds a shared cipher. gRPC reads this on import.
_UNUSABLE_TLS_1_2_SUITE: Final = "AES128-GCM-SHA256"

IS_TLS_1_3_ONLY: Final = (
    "grpc" not in sys.modules or os.environ.get("GRPC_SSL_CIPHER_SUITES") == _UNUSABLE_TLS_1_2_SUITE
)
"""False when gRPC was imported before this package: `common/rpc/tls.py` then refuses to create credentials."""

os.environ["GRPC_SSL_CIPHER_SUITES"] = _UNUSABLE_TLS_1_2_SUITE

# Keep gRPC core's log off the terminal: a failed call reports its cause as an error. Daemons capture
# that log instead (common/rpc/core_log.py).
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
