"""Snapshot transfer for moves and standbys (docs/reference/volume-replication.md).

Replication runs in rounds, each of which transfers one snapshot per volume from the primary node to a peer. This
package implements the steps on one node's pool. `worker/volumes/replication/` runs them in order and talks to the peer.
"""
