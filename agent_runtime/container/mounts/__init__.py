"""A container's effective mounts and volumes, and access to its file system from outside."""
