"""The node's btrfs pool, which holds its copies of cluster volumes (docs/reference/volume-replication.md).

Only `mounts.py` and `layout.py` are imported on a node that has no pool.
"""
