"""Deployment: the lab, virtual machines, packages, systemd units, cloud providers and examples."""
