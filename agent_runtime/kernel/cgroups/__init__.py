"""Containers' cgroups on v1, v2 and hybrid hosts: layout, limits, device rules and usage counters."""
