"""Search the logs of the tasks on this node, and hand them over. `container/logs` writes and keeps them."""
