"""Raft persistence: the write-ahead log, snapshots, recovery from both, and the disk thread."""
