"""How each service is doing: its replica counts and its assessment, computed from a snapshot (pure)."""
