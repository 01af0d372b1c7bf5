"""Moves and standbys of cluster volumes (docs/reference/volume-replication.md). Imported on first use.

This package orders the steps and talks to the peer. `agent_runtime/pool/replication/` works on the pool.
"""
