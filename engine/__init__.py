"""`pyswarm-engine`: the Docker Engine API of a node.

It translates HTTP requests to pyswarm's gRPC calls, and holds no persistent state.
"""

from pyswarm.common import set_up_process

set_up_process()
