"""Convert what an earlier release has stored. Only the daemon imports this package."""
