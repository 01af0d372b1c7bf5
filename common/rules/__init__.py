"""Rules that several components must apply identically, such as name resolution and fault attribution (pure)."""
