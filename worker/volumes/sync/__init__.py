"""The agent's part in synchronous standbys. The runtime owns their DRBD devices."""
