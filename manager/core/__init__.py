"""Orchestration: tasks, allocation, scheduling, reconciliation, dispatch and the CA.

It reads and writes the store, and imports nothing from `api` or `features`. docs/contributing/design explains how it
works.
"""
