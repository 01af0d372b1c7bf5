"""The machine's side of a node's network: the bridge, containers' wires to it, published ports, and fences.

`../node_network.py` is what others call, and `machine_side.py` has the order in which the pieces change. `plan.py`,
`ports.py`, `fence.py`, `ipam.py` and `joining.py` decide and are pure; the rest acts on the kernel or on a file. Links
to networks are the overlay's, and other nodes' ports are the mesh's.
"""
