"""Task rules shared by all components: who may change a task's state, and whether it may stay on its node (pure)."""
