"""Run restic: locate repositories, build commands, parse their output and explain failures.

Only `client.py`, `process.py`, `cache.py` and `page_cache.py` do I/O. What is backed up, and when, is decided by the
runtime and the managers.
"""
