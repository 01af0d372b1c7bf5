"""Wait for work that the cluster carries out by itself. Cancelling a wait does not stop the work."""
