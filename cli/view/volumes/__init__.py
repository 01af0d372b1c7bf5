"""Output about volumes, their backups and their operations (pure)."""
