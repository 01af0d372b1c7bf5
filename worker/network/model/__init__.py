"""The desired state of a node's network, as values (pure).

updates.py            an update from the managers
views.py              the views of the networks and the mesh, and how updates change them
backend_filter.py     hides backends on unreachable nodes from the components
subnet_overlap.py     keeps a cluster network and a local network with overlapping subnets apart
container_links.py    decides which links a container gets
peer_paths.py         identifies the path to another node
tunnel_addressing.py  the VNIs, tunnel addresses and overheads that all nodes agree on
"""
