"""Backup targets: their records, what they contain, and the scheduled backup of the cluster's state."""
