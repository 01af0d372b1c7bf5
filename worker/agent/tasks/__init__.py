"""Task execution on this node: the per-task controller, its state machine, resources and journal."""
