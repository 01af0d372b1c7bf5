"""Shared code that is not protocol: the gRPC transport, file formats, validation, PKI, a node's files and utilities.

Any package may import it; it imports only `proto`. Code that a single package needs does not belong here.
"""

import pyswarm.proto  # noqa: F401 - configures gRPC, which must happen before anything imports it
