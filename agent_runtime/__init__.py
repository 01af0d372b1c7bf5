"""The container runtime: images, snapshots and containers of one node, served over gRPC on a unix socket."""

from pyswarm.common import set_up_process

set_up_process()
