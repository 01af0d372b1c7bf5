"""The named volumes that stand for anonymous volumes and `VOLUME`s, one for each replica (pure)."""

import hashlib
import posixpath
import re
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import (
    ContainerSpec,
    Mount,
    ServiceSpec,
    TaskSpec,
    VolumeSpec,
    map_containers,
    mounts_of,
    named_containers,
)
from pyswarm.proto.model.states import MountType

SLOT: Final = "{{.Task.Slot}}"

REPLICA_VOLUME_NAME: Final = re.compile(r"(.*-[0-9a-f]{8})(?:\.([0-9]{1,9}))?(-[0-9]+|-\{\{\.Task\.Slot\}\}|)$")
"""Its groups are the stem, the generation that `up --renew-anon-volumes` adds, and the slot."""

_ORIGIN_LABEL: Final = "com.pyswarm.stands-for"
"""On the volume of a mount that the managers have added: one of the two values below."""
_FROM_IMAGE: Final = "image-volume"
_FROM_MOUNT: Final = "anonymous-volume"

_TARGET_LABEL: Final = "com.pyswarm.mounted-at"
"""On the same volumes: `CONTAINER:TARGET`, by which restored managers recognize them."""


def replica_volume_name(service: str, container: str, target: str, *, is_per_node: bool) -> str:
    """Return a name such as `shop_db-data-0a1b2c3d-{{.Task.Slot}}`, for an anonymous volume or an image's `VOLUME`.

    `service` is the full name, and `container` is "" for the main one. Stored data is found by these names, so
    they must never change.
    """
    last_part = re.sub(r"[^A-Za-z0-9_.]", "_", target.rpartition("/")[2])[:32]
    digest = hashlib.sha256(f"{container}:{target}".encode()).hexdigest()[:8]
    return f"{service}-{last_part}-{digest}" + ("" if is_per_node else f"-{SLOT}")


def spare_volume_name(name: str, task_id: str) -> str:
    """Return the volume for the files that must give way, when a task's anonymous volume gets a name that has some."""
    return f"{name}.other-{task_id}"


def first_generation(name: str) -> str:
    match = REPLICA_VOLUME_NAME.fullmatch(name)
    return name if match is None else match[1] + match[3]


def replica_volumes_of(spec: ServiceSpec) -> tuple[ReplicaVolume, ...]:
    """Return the mounts that stand for anonymous volumes, whether the managers, `up` or `migrate` has named them."""
    is_per_node = spec.mode.is_per_node
    volumes = []
    for index, (name, container) in enumerate(named_containers(spec.task_template).items()):
        for mount in container.mounts:
            target = posixpath.normpath(mount.target)
            own_name = replica_volume_name(spec.name, name if index else "", target, is_per_node=is_per_node)
            if first_generation(mount.source) == own_name:
                volumes.append(ReplicaVolume(name, target, mount.source))
    return tuple(volumes)


def identify_replica_volume(name: str, labels: Mapping[str, str]) -> tuple[str, int, ReplicaVolume] | None:
    """Return the service's name, the slot and the mount for a node's volume, if the managers have named it."""
    container, _, target = labels.get(_TARGET_LABEL, "").partition(":")
    match = REPLICA_VOLUME_NAME.fullmatch(name)
    if match is None or not target.startswith("/") or has_placeholder(name + target):
        return None

    slot = int(match[3][1:10] or 0)
    for companion in ("", container):
        suffix = replica_volume_name("", companion, target, is_per_node=True)
        if match[1].endswith(suffix):
            service = match[1].removesuffix(suffix)
            source = replica_volume_name(service, companion, target, is_per_node=not slot)
            return service, slot, ReplicaVolume(container, target, source)
    return None


def is_plain_anonymous(mount: Mount) -> bool:
    """Whether a mount is a writable directory of the node that has no name."""
    volume = mount.volume or VolumeSpec()
    is_directory = mount.type is MountType.VOLUME and volume.driver in ("", LOCAL) and not volume.options
    return is_directory and not mount.source and not mount.read_only


def can_name(task: TaskSpec, volume: ReplicaVolume) -> bool:
    """Whether the task has the container, and mounts nothing but an anonymous volume at the target."""
    container = named_containers(task).get(volume.container)
    return container is not None and all(map(is_plain_anonymous, _mounts_at(container, volume.target)))


def with_replica_volume(spec: ServiceSpec, volume: ReplicaVolume) -> ServiceSpec:
    """Return a project's spec with an exclusive mount of the volume, if `can_name` allows that."""
    if not can_name(spec.task_template, volume):
        return spec
    labels = {STACK_LABEL: spec.labels.get(STACK_LABEL, "")}
    named = Mount(MountType.VOLUME, volume.source, volume.target, volume=VolumeSpec(labels=labels), exclusive=True)
    return replace(spec, task_template=_with_mount(spec.task_template, volume.container, named))


def with_added_volumes(task: TaskSpec, volumes: Iterable[ReplicaVolume]) -> TaskSpec:
    """Return the task with these volumes too, as far as `can_name` allows. The first for a target counts.

    The mounts have one order, whenever each was added, so that an unchanged spec compares equal.
    """
    added = added_volumes(task)
    task = without_added_volumes(task)
    for volume in sorted((*added, *volumes), key=lambda volume: (volume.container, posixpath.normpath(volume.target))):
        if can_name(task, volume):
            task = _with_mount(task, volume.container, _added_mount(task, volume))
    return task


def added_volumes(task: TaskSpec) -> list[ReplicaVolume]:
    """Return the mounts that the managers have added."""
    return [
        ReplicaVolume(name, mount.target, mount.source)
        for name, container in named_containers(task).items()
        for mount in filter(_origin, container.mounts)
    ]


def without_added_volumes(task: TaskSpec) -> TaskSpec:
    """Return the task as its client wrote it."""
    if not any(map(_origin, mounts_of(task))):
        return task

    def as_written(container: ContainerSpec) -> ContainerSpec:
        written = (mount for mount in container.mounts if _origin(mount) != _FROM_IMAGE)
        return replace(container, mounts=tuple(_anonymous(mount) if _origin(mount) else mount for mount in written))

    return map_containers(task, as_written)


def _added_mount(task: TaskSpec, volume: ReplicaVolume) -> Mount:
    written = _mounts_at(named_containers(task)[volume.container], volume.target)
    mount = written[0] if written else Mount(MountType.VOLUME, target=volume.target)
    options = mount.volume or VolumeSpec()

    labels = {**options.labels, _ORIGIN_LABEL: _FROM_MOUNT if written else _FROM_IMAGE}
    labels[_TARGET_LABEL] = f"{volume.container}:{volume.target}"
    stack = task.container_spec.labels.get(STACK_LABEL)
    if stack and STACK_LABEL not in labels:
        labels[STACK_LABEL] = stack
    return replace(mount, source=volume.source, exclusive=True, volume=replace(options, labels=labels))


def _anonymous(mount: Mount) -> Mount:
    assert mount.volume is not None
    added_labels = (_ORIGIN_LABEL, _TARGET_LABEL, STACK_LABEL)
    labels = {key: value for key, value in mount.volume.labels.items() if key not in added_labels}
    options = replace(mount.volume, labels=labels)
    return replace(mount, source="", exclusive=False, volume=None if options == VolumeSpec() else options)


def _origin(mount: Mount) -> str:
    return "" if mount.volume is None else mount.volume.labels.get(_ORIGIN_LABEL, "")


def _mounts_at(container: ContainerSpec, target: str) -> list[Mount]:
    return [mount for mount in container.mounts if posixpath.normpath(mount.target) == posixpath.normpath(target)]


def _with_mount(task: TaskSpec, container_name: str, mount: Mount) -> TaskSpec:
    """Put the mount in place of the container's mount at its target, or else last."""
    containers = named_containers(task)
    container = containers[container_name]
    if replaced := _mounts_at(container, mount.target):
        mounts = tuple(mount if other in replaced else other for other in container.mounts)
    else:
        mounts = (*container.mounts, mount)
    containers[container_name] = replace(container, mounts=mounts)

    main, *others = containers.values()
    companions = (replace(item, container_spec=other) for item, other in zip(task.companions, others, strict=True))
    return replace(task, container_spec=main, companions=tuple(companions))
