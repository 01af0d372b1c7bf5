"""What the network's components share to restore the kernel state that other programs have changed.

periodic_repair.py  runs a component's check and repair periodically, and turns failures into a node condition
owned_tables.py     keeps a component's nftables tables
link_state.py       the desired state of one link, and the requests that restore it
bridge_state.py     the same for a bridge and its ports
container_ends.py   restores the container's end of each veth pair
veth_repair.py      restores whole veth pairs to a bridge
"""
