"""Snapshot transfer for moves and standbys (docs/reference/volumes.md).

This package has the steps on one node's pool. `worker/volumes/replication/` orders them and talks to the peer.
"""
