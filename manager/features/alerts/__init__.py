"""Detect the cluster's problems, track them as incidents, and notify people."""
