"""Samples of what the node and its tasks use. The session sends them to the leader with its heartbeats."""
