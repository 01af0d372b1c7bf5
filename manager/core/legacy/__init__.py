"""Derive from old tasks and records the facts that formats 1 to 6 did not store (pure).

This is the only code that infers anything from the task history. Its results are used in memory while older managers
remain, and stored once the cluster has format 7: after an upgrade, or the restore of an older backup.
"""
