"""Operations on the nodes of a cluster: change their availability, role or labels, and remove them."""
