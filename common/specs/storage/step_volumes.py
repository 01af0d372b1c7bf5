"""Let a `pre_start` step share the volumes that stand for its service's anonymous volumes and `VOLUME`s (pure).

Those get their names after the file is read, some only on the node. So a label marks the steps that inherit, and the
agent adds the mounts.
"""

import posixpath
from typing import Final

from msgspec.structs import replace

from pyswarm.proto.model.spec import ContainerSpec, Mount
from pyswarm.proto.model.states import MountType

INHERITS_LABEL: Final = "com.pyswarm.inherits-volumes"


def with_main_volumes(step: ContainerSpec, main: ContainerSpec) -> ContainerSpec:
    """Return a step with the main container's exclusive volumes, except where it mounts something with a name."""
    if INHERITS_LABEL not in step.labels:
        return step
    taken = {_target(mount) for mount in step.mounts if not is_anonymous(mount)}
    volumes = (mount for mount in main.mounts if mount.type is MountType.VOLUME and mount.exclusive)
    shared = {_target(mount): mount for mount in volumes if _target(mount) not in taken}
    own = (mount for mount in step.mounts if _target(mount) not in shared)
    return replace(step, mounts=(*own, *shared.values()))


def is_anonymous(mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and not mount.source


def _target(mount: Mount) -> str:
    return posixpath.normpath(mount.target)
