"""Build planning: stages and steps, cache keys, and cache eviction. Pure decisions, without any I/O."""
