"""Compose projects in real folders, and labs for `pyswarm up`."""
