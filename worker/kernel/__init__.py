"""Low-level kernel access that makes no decisions: namespaces, netlink, nftables, conntrack, tc filters and sysctls."""
