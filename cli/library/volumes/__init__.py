"""Operations on volumes: backups, restores, and the files that nodes have kept."""
