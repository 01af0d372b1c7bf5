"""Check the ports between this node and others, for `doctor` and after a node has joined or moved."""
