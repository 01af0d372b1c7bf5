"""Output about a node's containers (pure)."""
