"""A node's container networking: what containers are attached to, and how packets reach other nodes.

The agent calls only `networks.py`. Updates from the managers become `views.py`, which `view_file.py` persists across
restarts and `view_sync.py` passes to each component. A component compares the kernel with the views, applies the
difference, and periodically repairs what other programs have changed (`periodic_repair.py`).

    firewall/     keeps other machines out of containers and from routing through the node
    host/         the bridge to the outside, published ports, isolation rules; called through `host_network.py`
    mesh/         the routing mesh: published ports whose tasks are on other nodes; run by the host side
    overlay/      one namespace that routes all networks and load-balances virtual IPs
    standalone/   standalone containers: their links, ports and names, with or without a cluster
    datapath/     the path to other nodes: who may send, encryption, and reachability probes
    kernel/       namespaces, netlink framing, nftables, conntrack and ethtool; decides nothing
    rtnetlink/    links, addresses, neighbours and routes; decides nothing

`container_links.py` decides which links a container gets, `connected.py` creates those from `network connect`,
`hostname_ports.py` directs published ports to a container's first address, `subnet_overlap.py` keeps networks with
overlapping subnets apart, and overlay and mesh share `tunnel_addressing.py` and `tunnel.py`. `backend_filter.py` hides
backends on unreachable nodes from the components. The periodic repair uses `link_state.py`, `container_ends.py` and
`kernel/nft_monitor.py`, and `health.py` turns its failures into a node condition.

DNS is in `worker/dns`. Addresses are allocated by the managers, or by `worker/standalone/networks`.
"""
