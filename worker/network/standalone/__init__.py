"""Standalone containers in the node's network: each one's sandbox while it runs, and the kernel state for it.

Their networks, addresses and ports are allocated in `worker/standalone/networks`.
"""
