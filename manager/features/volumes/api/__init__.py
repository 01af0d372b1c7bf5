"""The servicers for volumes, backup targets and nodes' disk usage."""
