"""The overlay namespace: one router for all networks of this node, between containers' links and tunnels to peers.

Callers use `overlay.py`. `layout.py`, `rules.py`, `elements.py`, `balancing.py` and `remotes.py` decide and are pure;
the rest acts on the kernel. DNS, published ports and containers' outbound traffic are handled elsewhere.
"""
