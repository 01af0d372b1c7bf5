"""A node's container networking: what containers are attached to, and how packets reach other nodes.

Updates from the managers change the node's views of its networks. Each component compares the kernel with the views,
applies the difference, and periodically repairs what other programs have changed.

The layers, each of which imports only those below it:

    networks.py       the facade that the agent calls
    port.py           the protocol that it implements
    node/             composes the components, and calls them in the right order

    local_bridges/    the Linux bridges of this node's user-defined networks
    overlay/          one namespace that routes the cluster's networks and load-balances virtual IPs
    mesh/             the routing mesh: published ports whose tasks are on other nodes
    standalone/       standalone containers' sandboxes and published ports, with or without a cluster
    dns/              gives the DNS server (`worker/dns`) its records and clients
    firewall/         keeps other machines out of containers and from routing through the node
    datapath/         the path to other nodes: tunnels, who may send, encryption, reachability probes
    host/             the bridge to the outside, published ports, isolation rules

    repair/           restores links, runs repairs periodically, and reports those that fail
    model/            the desired state (pure): the views, and which links a container gets

All of them reach the kernel through `worker/kernel`. Addresses are allocated by the managers, or by
`worker/standalone/networks`.
"""
