"""Output about services and stacks, with their tasks, ports, routes, secrets and configs (pure)."""
