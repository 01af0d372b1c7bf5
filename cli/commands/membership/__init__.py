"""Commands that create a cluster, join and leave it, and manage its keys, backups and Raft state."""
