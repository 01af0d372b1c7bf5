"""The manager: Raft, store, CA, scheduling and the control API of a cluster.

`main.py` is the composition root. Runs only on managers. Never imports `worker` or `agent_runtime`.
"""

from pyswarm.common import limit_grpc_to_tls_1_3, set_up_process

set_up_process()
limit_grpc_to_tls_1_3()
