"""Decide which rules of common/alerts/catalogue.py hold (pure). detection.py reads the figures for them."""
