"""A node's container networking: what containers are attached to, and how packets reach other nodes.

Updates from the managers change the node's views of its networks. Each component compares the kernel with the views,
applies the difference, and periodically repairs what other programs have changed.

Entry points and desired state:

    port.py               the protocol that the agent calls
    networks.py           the facade that implements it
    host_network.py       the async interface to host/
    updates.py            an update from the managers
    views.py              the views of the networks and the mesh, and how updates change them
    view_sync.py          passes updates to each component
    on_demand.py          loads a component when the node first needs it
    view_file.py          persists the views across worker restarts
    backend_filter.py     hides backends on unreachable nodes from the components
    subnet_overlap.py     keeps a cluster network and a local network with overlapping subnets apart

Components:

    host/                 the bridge to the outside, published ports, isolation rules
    local_bridges/        the Linux bridges of this node's user-defined networks; run by the host side
    overlay/              one namespace that routes the cluster's networks and load-balances virtual IPs (balancing.py)
    mesh/                 the routing mesh: published ports whose tasks are on other nodes; run by the host side
    datapath/             the path to other nodes: who may send, encryption, reachability probes
    firewall/             keeps other machines out of containers and from routing through the node
    standalone/           standalone containers: their links, ports and names, with or without a cluster

A container's links:

    container_links.py    decides which links a container gets
    connected.py          creates the links that `pyswarm network connect` adds to a task
    hostname_ports.py     lets published ports reach a program that listens only on its container's hostname
    socket_tables.py      reads a container's listeners and connections
    port_map.py           maps a task's ports on one network, in its own namespace

Repair:

    periodic_repair.py    runs a component's check and repair periodically
    link_state.py         the desired state of one link, and the requests that restore it
    container_ends.py     restores the container's end of each veth pair
    health.py             turns failed repairs into a node condition

Building blocks:

    tunnel.py             a VXLAN device with permanent entries for each peer; shared by overlay/ and mesh/
    tunnel_addressing.py  the VNIs, tunnel addresses and overheads that all nodes agree on
    kernel/               namespaces, netlink framing, nftables, conntrack and ethtool; decides nothing
    rtnetlink/            links, addresses, neighbours and routes; decides nothing

DNS is in `worker/dns`. Addresses are allocated by the managers, or by `worker/standalone/networks`.
"""
