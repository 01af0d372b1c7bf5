"""Compute a container's effective mounts: its own, those of `volumes_from`, and its image's volumes. No I/O."""

import posixpath
from collections.abc import Callable, Iterator
from typing import NamedTuple

from pyswarm.agent_runtime.bundle import build
from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo, volume_directory
from pyswarm.agent_runtime.container.mounts.anonymous_volumes import anonymous_volume_name
from pyswarm.agent_runtime.container.record import ContainerRecord, copy_of
from pyswarm.agent_runtime.volume.declared import mounts_of
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


class ResolvedMounts(NamedTuple):
    """A config with all mounts resolved, and the generated names of its anonymous volumes."""

    config: pb.ContainerConfig
    anonymous: tuple[str, ...]


def resolve_mounts(
    record: ContainerRecord, record_of: Callable[[str], ContainerRecord], *, private: str
) -> ResolvedMounts:
    """Return a new container's config with the mounts of `volumes_from` added.

    If `keeps_volumes` is set in the config, anonymous volumes are also given names. Mounts whose source is below the
    directory `private` hold other containers' secrets and configs, and are not inherited. Raises InvalidArgument, and
    whatever `record_of` raises.
    """
    if not record.config.volumes_from and not record.config.keeps_volumes:
        return ResolvedMounts(record.config, ())
    config = copy_of(record.config)
    inherited = {
        _target(m.mount): m
        for text in config.volumes_from
        for m in _mounts_from(text, record_of)
        if not m.mount.source.startswith(f"{private}/")
    }
    # Docker's precedence: an explicit source first, then inherited mounts, then an anonymous volume.
    explicit = [m for m in record.config.mounts if not _is_anonymous(m) or _target(m) not in inherited]
    targets = {_target(m) for m in explicit}
    added = [m for target, m in inherited.items() if target not in targets]
    del config.mounts[:]
    config.mounts.extend([*explicit, *(m.mount for m in added)])
    anonymous = [m.mount.source for m in added if m.anonymous]
    if config.keeps_volumes:
        config.mounts.extend(mounts_of(config, record.created.image)[len(config.mounts) :])
        for mount in filter(_is_anonymous, config.mounts):
            mount.source = anonymous_volume_name(record.id, mount.target)
            anonymous.append(mount.source)
    return ResolvedMounts(config, tuple(anonymous))


def _mounts_from(text: str, record_of: Callable[[str], ContainerRecord]) -> Iterator[pb.EffectiveMount]:
    container_id, colon, mode = text.partition(":")
    if colon and mode not in ("ro", "rw"):
        raise InvalidArgument(f"invalid mode: {mode}", remedy="Use CONTAINER, CONTAINER:ro or CONTAINER:rw.")
    other = record_of(container_id)
    for original in other.mounts:
        if original.mount.type == types.TMPFS:  # task volumes too
            continue
        inherited = copy_of(original)
        inherited.mount.read_only = original.mount.read_only or mode == "ro"
        if original.anonymous and original.mount.source not in other.created.anonymous:
            # It is stored in the other container's directory, and is removed with it.
            bind = types.Mount(type=types.BIND, source=original.directory, target=original.mount.target)
            bind.read_only = inherited.mount.read_only
            inherited = pb.EffectiveMount(mount=bind)
        elif original.mount.type == types.VOLUME:
            inherited.mount.no_copy = True
        yield inherited


def describe_mounts(
    record: ContainerRecord, host: HostInfo, driver_of: Callable[[str], str]
) -> tuple[pb.EffectiveMount, ...]:
    """Return all mounts of a container as the API reports them. `driver_of` returns the driver of a named volume."""
    effective = []
    for mount in mounts_of(record.config, record.created.image):
        message = pb.EffectiveMount(mount=mount, directory=mount.source if mount.type == types.BIND else "")
        if mount.type == types.VOLUME:
            message.directory = volume_directory(record.id, mount, host)
            message.anonymous = not mount.source or mount.source in record.created.anonymous
            message.driver = mount.volume.driver or driver_of(mount.source)
            message.mount.source = mount.source or anonymous_volume_name(record.id, mount.target)
        elif mount.is_task_volume:
            message.directory = build.source_directory(record.id, mount, host, record.config.task_directory)
        effective.append(message)
    return tuple(effective)


def _is_anonymous(mount: types.Mount) -> bool:
    return mount.type == types.VOLUME and not mount.source


def _target(mount: types.Mount) -> str:
    return posixpath.normpath(mount.target)
