"""`pyswarm-oci`: a runc-compatible OCI runtime CLI for containerd, Docker and podman. No daemon; its state is in files.

`bundle` interprets config.json and `kernel` makes the system calls. This package implements the container lifecycle,
from `create` to `delete`.
"""
