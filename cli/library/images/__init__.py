"""Operations on single images, of this node or of the cluster. A project's images are in projects/."""
