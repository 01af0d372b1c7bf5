"""The protocol between daemons and clients: wire messages (`v1`), the frozen object model (`model`), and their
translation (`codec`).

It imports no other package of ours. The gRPC transport is in `common.rpc`.
"""

defers_python_protobuf = False
"""Set by `common.set_up_process` in pyswarm's own programs; see `v1`."""
