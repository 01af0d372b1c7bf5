"""Backups, restores and moves of volumes, and cluster volumes: the decisions, and the loop that commits them."""
