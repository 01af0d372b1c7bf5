"""Resolve what a service's spec refers to: secrets, configs and networks (pure).

API writes and automatic rollbacks both do this before they store a spec.
"""
