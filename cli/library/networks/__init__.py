"""Operations on networks, of this node or of the cluster."""
