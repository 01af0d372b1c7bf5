"""Output about a node's containers: their rows, their JSON and their usage."""
