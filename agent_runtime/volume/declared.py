"""A container's mounts: the requested ones, plus a volume for each VOLUME that its image declares. Pure.

As in Docker, another mount at a declared path replaces the volume.
"""

import posixpath
from collections.abc import Mapping
from typing import Any

from pyswarm.agent_runtime.volume.origin import has_cluster_driver
from pyswarm.common.specs.mount_target import is_reserved_target
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


def mounts_of(config: pb.ContainerConfig, image: Mapping[str, Any]) -> list[types.Mount]:
    """Return all mounts of a container. Those from `image`, an OCI image config's `config` object, have no source.

    Declared paths where no volume can be mounted, such as `/`, are left out, since the container works without them.
    """
    requested = list(config.mounts)
    declared = image.get("Volumes")
    if not declared:
        return requested
    mounted_targets = {_normalized(mount.target) for mount in requested}
    targets = {_normalized(path) for path in declared if path and "\0" not in path} - mounted_targets - {"/"}
    # An anonymous volume inside a cluster volume would hide files from the cluster volume's snapshots.
    cluster_prefixes = tuple(f"{_normalized(mount.target)}/" for mount in requested if has_cluster_driver(mount))
    targets = {target for target in targets if not target.startswith(cluster_prefixes)}
    allowed = sorted(target for target in targets if not is_reserved_target(target, is_bind=False))
    return [*requested, *(types.Mount(type=types.VOLUME, target=target) for target in allowed)]


def _normalized(path: str) -> str:
    return posixpath.normpath(f"/{path}").replace("//", "/")
