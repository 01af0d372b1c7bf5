"""The Linux bridges of this node's user-defined networks, and standalone containers' veth pairs to them.

    local_bridges.py    the interface for the host side: which bridges and ports exist, and in which order they change
    layout.py           names, addresses and routes (pure)
    device.py           one bridge, with its port to the DNS server
    veths.py            containers' ports
    rules.py            the nftables table that isolates, protects and masquerades all of them

The default bridge `pyswarm0` is in `../host`, and published ports are in `../standalone`.
"""
