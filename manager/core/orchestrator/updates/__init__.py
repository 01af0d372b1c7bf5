"""Decisions of rolling updates and rollbacks (pure)."""
