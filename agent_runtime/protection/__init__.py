"""Protect the node's daemons from its containers: a cap on all containers together, and priority for the daemons.

A single container's own limits belong in `cgroups/manager.py`.
"""
