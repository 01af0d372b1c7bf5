"""The managers' records about this node's volumes. The runtime owns the volumes themselves."""
