"""Validate specs of services, containers, networks, secrets, nodes and the cluster before they are stored (pure)."""
