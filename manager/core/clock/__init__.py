"""Cluster time: a manager's system clock, unless that has jumped away from the other machines' clocks.

Clocks are compared by their offset: wall time minus this manager's monotonic time. It stays the same while a clock runs
normally. The reasons are in docs/contributing/decisions/cluster-time.md.
"""
