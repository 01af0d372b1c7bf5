"""Devices: the DRBD-replicated file systems of volumes with `standby: sync` (docs/reference/volume-replication.md)."""
