"""The node's firewall: other machines reach containers only at published ports, and cannot route through the node.

    rules.py            the nftables table (pure)
    metadata.py         its rules for the metadata service of a cloud (pure)
    firewall.py         installs and repairs that table and the tc filter
    private_ports.py    the published ports that admit only private addresses and the nodes (pure)
    fail_closed.py      the tc filter that drops routed packets while the table is missing
    ip_forwarding.py    who enabled IP forwarding, which decides whether the machine is meant to be a router
    ruleset_monitor.py  triggers a repair as soon as a table is deleted

Isolation between containers is in `host/isolation.py`, and the filter of the VXLAN port in `datapath/guard.py`.
"""
