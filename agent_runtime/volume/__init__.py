"""Volumes of this node: directories that outlive the containers which have them mounted."""

DATA = "_data"
"""The subdirectory of a volume that containers see."""
MERGE_STATE = "merge-state"
"""The file beside `DATA` that records which of a project's files were merged into it. It travels with the data."""

CONTAINER_VOLUMES = "volumes"
"""The subdirectory of a container's directory that holds its private volumes."""
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
"""Docker's label for an anonymous volume."""
SUBPATH_MARK = "/./"
"""In a mount's source, separates a volume's directory from a subpath that must not escape it."""
