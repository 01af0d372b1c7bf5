"""The node's btrfs pool, which holds its copies of cluster volumes (docs/reference/volumes.md).

Only `mounts.py` is imported on a node that has no pool.
"""
