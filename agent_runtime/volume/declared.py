"""A container's mounts: the requested ones, plus a volume for each VOLUME that its image declares. Pure.

As in Docker, another mount at a declared path replaces the volume.
"""

import posixpath
from collections.abc import Mapping
from typing import Any

from pyswarm.proto.codec.mount_target import is_kernels_place
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


def mounts_of(config: pb.ContainerConfig, image: Mapping[str, Any]) -> list[types.Mount]:
    """Return all mounts of a container. Those from `image`, an OCI image config's `config` object, have no source.

    Declared paths where no volume can be mounted, such as `/`, are left out, since the container works without them.
    """
    asked = list(config.mounts)
    declared = image.get("Volumes")
    if not declared:
        return asked
    taken = {_place(mount.target) for mount in asked}
    places = {_place(path) for path in declared if path and "\0" not in path} - taken - {"/"}
    free = sorted(place for place in places if not is_kernels_place(place, is_bind=False))
    return [*asked, *(types.Mount(type=types.VOLUME, target=place) for place in free)]


def _place(path: str) -> str:
    return posixpath.normpath(f"/{path}").replace("//", "/")
