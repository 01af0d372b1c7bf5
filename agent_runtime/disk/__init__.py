"""A node's disk: what uses it (`usage.py`), and the one policy and collector that free it."""
