"""The leader's control loops (I/O). They run from when this manager is elected and caught up until it is deposed."""
