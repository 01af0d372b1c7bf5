"""What each node is told about networks and the routing mesh, and what it reports of them (pure)."""
