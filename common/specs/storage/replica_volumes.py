"""The named volumes that stand for anonymous volumes and `VOLUME`s, one for each replica (pure)."""

import hashlib
import re
from typing import Final

from msgspec.structs import replace

from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import Mount, ServiceSpec, VolumeSpec, named_containers
from pyswarm.proto.model.states import MountType

SLOT: Final = "{{.Task.Slot}}"

REPLICA_VOLUME_NAME: Final = re.compile(r"(.*-[0-9a-f]{8})(?:\.([0-9]{1,9}))?(-[0-9]+|-\{\{\.Task\.Slot\}\}|)$")
"""Its groups are the stem, the generation that `up --renew-anon-volumes` adds, and the slot."""


def replica_volume_name(service: str, container: str, target: str, *, is_per_node: bool) -> str:
    """Return a name such as `shop_db-data-0a1b2c3d-{{.Task.Slot}}`, for an anonymous volume or an image's `VOLUME`.

    `service` is the full name, and `container` is "" for the main one. Stored data is found by these names, so
    they must never change.
    """
    last_part = re.sub(r"[^A-Za-z0-9_.]", "_", target.rpartition("/")[2])[:32]
    digest = hashlib.sha256(f"{container}:{target}".encode()).hexdigest()[:8]
    return f"{service}-{last_part}-{digest}" + ("" if is_per_node else f"-{SLOT}")


def first_generation(name: str) -> str:
    match = REPLICA_VOLUME_NAME.fullmatch(name)
    return name if match is None else match[1] + match[3]


def can_name(spec: ServiceSpec, volume: ReplicaVolume) -> bool:
    """Whether the spec has the container, and mounts nothing but an anonymous volume at the target."""
    container = named_containers(spec.task_template).get(volume.container)
    return container is not None and all(
        mount.type is MountType.VOLUME and not mount.source
        for mount in container.mounts
        if mount.target == volume.target
    )


def with_replica_volume(spec: ServiceSpec, volume: ReplicaVolume) -> ServiceSpec:
    """Return the spec with an exclusive mount of the volume, if `can_name` allows that."""
    if not can_name(spec, volume):
        return spec
    template, labels = spec.task_template, {STACK_LABEL: spec.labels.get(STACK_LABEL, "")}
    named = Mount(MountType.VOLUME, volume.source, volume.target, volume=VolumeSpec(labels=labels), exclusive=True)
    containers = named_containers(template)
    mounts = (mount for mount in containers[volume.container].mounts if mount.target != volume.target)
    containers[volume.container] = replace(containers[volume.container], mounts=(*mounts, named))
    main, *others = containers.values()
    companions = (replace(item, container_spec=other) for item, other in zip(template.companions, others, strict=True))
    return replace(spec, task_template=replace(template, container_spec=main, companions=tuple(companions)))
