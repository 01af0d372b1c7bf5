"""Allocation of published ports, subnets and IP addresses (pure). The callers decide when to store the results."""
