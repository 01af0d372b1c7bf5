"""API writes: how a request changes services, stacks, secrets, networks, nodes and the cluster (pure)."""
