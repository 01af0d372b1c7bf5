"""The edge of gRPC: channels, servers, TLS, interceptors (deadline, caller identity, access, error mapping).

`tls` makes credentials from a node's certificates; `server` builds the three doors of a daemon; `access` reads who may
call what from the proto files; `forward` brings calls to the leader; `client` opens channels, whose calls `calls` turns
back into `SwarmError`s; `core_calls` works round faults of gRPC's own calls. What a call means does not belong here.
"""

import os

# Names are looked up as every program on the machine does. gRPC's own resolver asks a nameserver about IPv6 even for
# what stands in /etc/hosts, and while none answers, no connection is made.
os.environ.setdefault("GRPC_DNS_RESOLVER", "native")
