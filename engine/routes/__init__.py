"""The Docker API's endpoints. Each calls the node's daemons, and `common/docker_api` builds the response.

Each module here has a `routes = Routes()`, and is listed below under the first segment of each of its paths.
"""

from collections.abc import Mapping
from typing import Final

MODULES: Final[Mapping[str, tuple[str, ...]]] = {
    "_ping": ("ping",),
    "version": ("system",),
    "auth": ("system",),
    "plugins": ("system",),
    "info": ("info",),
    "events": ("events",),
    "system": ("disk_usage",),
    "containers": ("containers", "containers_lifecycle", "attach", "commit", "exec", "files", "logs", "usage"),
    "exec": ("exec",),
    "images": ("images", "images_transfer"),
    "build": ("build",),
    "grpc": ("buildkit",),
    "session": ("buildkit",),
    "commit": ("commit",),
    "distribution": ("images_transfer",),
    "volumes": ("volumes",),
    "networks": ("networks",),
    "swarm": ("cluster.swarm", "cluster.membership"),
    "nodes": ("cluster.nodes",),
    "services": ("cluster.services", "cluster.logs"),
    "tasks": ("cluster.tasks", "cluster.logs"),
    "secrets": ("cluster.secrets_and_configs",),
    "configs": ("cluster.secrets_and_configs",),
}
