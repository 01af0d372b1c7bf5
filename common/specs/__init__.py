"""Parsers and rules for parts of a service or container spec: placement, mounts, devices, privileges and logging
(pure).
"""
