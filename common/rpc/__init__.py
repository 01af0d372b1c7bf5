"""The gRPC transport: channels, servers, TLS, and interceptors (deadline, caller identity, access, error mapping).

`tls` builds credentials from a node's certificates. `server` builds a daemon's three kinds of listener. `access` reads
the authorization rules from the proto files. `forward` forwards calls to the leader. `client` opens channels, and
`calls` turns their failures back into `SwarmError`s. `core_calls` works around bugs in gRPC. The servicers themselves
belong in the components; `lazy_service` loads one at its first call.
"""
