"""The host side of a node's network: the bridge, containers' veth pairs to it, published ports, and isolation rules.

`../node/host_side.py` defines the order in which the parts change. `plan.py`, `ports.py`, `path_addresses.py`,
`isolation.py`, `ipam.py` and `joining.py` are pure; the other modules change the kernel. Links to networks belong to
the overlay, and other nodes' ports to the mesh.
"""
