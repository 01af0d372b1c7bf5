"""A node's network: what its containers are joined to, and how packets get to those of other nodes.

The agent calls `networks.py` alone. What managers tell becomes `views.py`, which `view_file.py` keeps over a restart
and `following.py` hands to each part. A part compares the kernel with the views, does what differs, and looks now and
then whether others have broken anything (`looking.py`).

    firewall/   keeps other machines out of containers and from routing through the node
    machine/    the bridge to the world, published ports, fences; called through `node_network.py`
    mesh/       published ports whose tasks are on other nodes; run by the machine's side
    overlay/    one namespace that routes all networks and deals out virtual addresses
    own/        containers of one's own: their links, ports and names, with or without a cluster
    path/       the way to other nodes: who may send, encryption, whether peers are heard

`wiring.py` decides which links a container gets, `connected.py` makes those that are added by hand, `own_name.py` leads
published ports to its first address, `held_back.py` keeps networks with one subnet from meeting, and `data_path.py` and
`tunnel.py` are what overlay and mesh share.
`backend_filter.py` hides backends on unreachable nodes from the parts. The periodic repair uses `link_state.py`,
`container_ends.py` and `nft_monitor.py`, and `health.py` turns its failures into a node condition.
The other modules talk to the kernel and decide nothing:

    namespaces.py                              network namespaces
    rtnetlink/, routes.py                      links, addresses, neighbours, routes
    nft.py, scripts.py, nftnetlink.py          the packet filter: by scripts, and encoded by hand
    conntrack.py, conversation.py, dumps.py    tracked connections, lists of tables and of listeners
    netlink.py, netfilter.py                   the framing and the sockets beneath those

Names are in `worker/names`. Addresses on networks are handed out by the managers, or `worker/local/networks`.
"""
