"""Low-level kernel access that makes no decisions: namespaces, netlink framing, nftables, conntrack and ethtool."""
