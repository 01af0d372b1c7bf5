"""Shapes of clusters for what is decided about networks and their addresses."""
