"""Helpers for network tests: nodes made of network namespaces, firewall probes and expected network views."""
