"""Place the tasks that have mounts: on the node with their data, or nowhere until it is available (pure)."""
