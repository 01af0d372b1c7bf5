"""Operations on stacks: read stack files and manifests, deploy, roll back, abort and lock."""
