"""Which of a task's anonymous volumes hold data, and so get names if its replica keeps its volumes (pure).

Only a node knows the `VOLUME`s of an image. Its agent names them and reports that, and the managers then add the mounts
to the service (manager/core/orchestrator/named_volumes.py).
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

from pyswarm.common.rules.node_support.windows import is_windows_path
from pyswarm.common.rules.storage.host_data import may_hold_data
from pyswarm.common.specs.storage.image_volumes import uncovered_targets
from pyswarm.common.specs.storage.replica_volumes import is_plain_anonymous, replica_volume_name
from pyswarm.common.specs.storage.volume_options import is_cluster_mount
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.spec import ContainerSpec, TaskSpec, container_names, named_containers
from pyswarm.proto.model.states import MountType

_TARGET_LENGTH_MAX: Final = 256


def volumes_to_name(
    task: TaskSpec, container_name: str, declared: Iterable[str], *, service_name: str, slot: int
) -> list[ReplicaVolume]:
    """Return the volumes for one container, whose image has the `VOLUME`s `declared`."""
    container = named_containers(task)[container_name]
    companion = "" if container_name == container_names(task)[0] else container_name

    others = [mount for mount in container.mounts if not is_plain_anonymous(mount)]
    paths = (*declared, *(mount.target for mount in container.mounts if is_plain_anonymous(mount)))
    targets = uncovered_targets(
        [path for path in paths if not is_windows_path(path)],
        mounted=[mount.target for mount in others],
        cluster_mounted=[mount.target for mount in others if is_cluster_mount(mount)],
    )
    name_for = partial(replica_volume_name, service_name, companion, is_per_node=not slot)
    return [
        ReplicaVolume(container_name, target, name_for(target))
        for target in targets
        if _can_be_stored(target) and may_hold_data(target) and not _holds_dependencies(target, container)
    ]


def _can_be_stored(target: str) -> bool:
    return len(target) <= _TARGET_LENGTH_MAX and not has_placeholder(target)


def _holds_dependencies(target: str, container: ContainerSpec) -> bool:
    """Whether a volume shows the image's dependencies next to shipped code. With a name it would keep stale ones."""
    shipped = [mount.target for mount in container.mounts if mount.type is MountType.IMAGE or mount.merge_image]
    return target.endswith("/node_modules") or any(target.startswith(f"{parent}/") for parent in shipped)
