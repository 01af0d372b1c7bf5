"""Detect problems on this node, as the node conditions that the agent reports in its heartbeats."""
