"""Backups, restores and moves of `local` volumes: the managers' decisions, and the loop that commits them."""
