"""Output about the cluster: its nodes, consensus, certificates and users (pure)."""
