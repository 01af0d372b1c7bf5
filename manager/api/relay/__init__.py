"""Relay exec, attach, cp, top, port forwards, builds and loads to agents. docs/contributing/relay.md has the design.

servicer.py     the gRPC handlers
relay.py        the relaying manager's side of a call, from the request to the last output
streams.py      one stream's state, and the table of open streams with its limits
budget.py       the token bucket that bounds the CPU time spent on relaying (pure)
authorizer.py   the leader's side: resolve, check, record, and invite the node
targets.py      resolves a target to a task (pure)
images.py       the leader's side of a build or load: check it, locate base images, store the result
build_nodes.py  chooses the node for a build or load (pure)
"""
