"""Decisions that take tasks off their nodes: drains, rebalancing, evictions and departing nodes (pure)."""
