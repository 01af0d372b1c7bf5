"""Migration planning: the inventory, its translation into a plan, and the edits and checks of specs (pure)."""
