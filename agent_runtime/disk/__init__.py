"""Image garbage collection: the eviction policy, the collector, and the monitor of free disk space."""
