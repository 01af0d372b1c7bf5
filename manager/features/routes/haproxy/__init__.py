"""Everything that is specific to HAProxy: its configuration and its container (pure)."""
