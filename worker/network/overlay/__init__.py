"""The overlay namespace: one router for all networks of this node, between containers' links and tunnels to peers.

`overlay.py` is what others call. `layout.py`, `rules.py`, `elements.py`, `balancing.py` and `remotes.py` decide and are
pure; the rest acts on the kernel. Names, published ports and containers' way out of the cluster are not here.
"""
