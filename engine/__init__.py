"""`pyswarm-engine`: the Docker Engine API of a node.

It translates HTTP requests to pyswarm's gRPC calls, and holds no persistent state.
"""
