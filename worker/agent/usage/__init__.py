"""Samples of what the node and its tasks use. The session sends them with its heartbeats, to manager/usage/."""
