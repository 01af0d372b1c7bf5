"""Translate how pods are reached: Services as DNS names, port maps and published ports; Ingress; NetworkPolicy."""
