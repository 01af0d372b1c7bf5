"""Build planning: stages and steps, cache keys, and cache eviction (pure)."""
