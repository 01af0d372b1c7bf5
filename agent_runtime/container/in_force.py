"""Compute a container's effective mounts: its own, those of `volumes_from`, and its image's volumes. Pure."""

import posixpath
from collections.abc import Callable, Iterator
from typing import NamedTuple

from pyswarm.agent_runtime.bundle import build
from pyswarm.agent_runtime.container.own_volumes import name_of_own
from pyswarm.agent_runtime.container.record import Record, copy_of
from pyswarm.agent_runtime.volume.declared import mounts_of
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


class Settled(NamedTuple):
    """A config with all mounts resolved, and the generated names of its anonymous volumes."""

    config: pb.ContainerConfig
    anonymous: tuple[str, ...]


def settled(record: Record, record_of: Callable[[str], Record], *, private: str) -> Settled:
    """Return a new container's config with the mounts of `volumes_from` added and, if it `keeps_volumes`, a name for
    each volume. Other containers' mounts below `private`, their secrets and configs, are not inherited.

    Raises InvalidArgument, and whatever `record_of` raises.
    """
    if not record.config.volumes_from and not record.config.keeps_volumes:
        return Settled(record.config, ())
    config = copy_of(record.config)
    taken_over = {
        _place(each.mount): each
        for text in config.volumes_from
        for each in _of_another(text, record_of)
        if not each.mount.source.startswith(f"{private}/")
    }
    # Docker's precedence: an explicit source first, then inherited mounts, then an anonymous volume.
    own = [each for each in record.config.mounts if not _is_nameless(each) or _place(each) not in taken_over]
    places = {_place(each) for each in own}
    others = [each for place, each in taken_over.items() if place not in places]
    del config.mounts[:]
    config.mounts.extend([*own, *(each.mount for each in others)])
    anonymous = [each.mount.source for each in others if each.anonymous]
    if config.keeps_volumes:
        config.mounts.extend(mounts_of(config, record.created.image)[len(config.mounts) :])
        for mount in filter(_is_nameless, config.mounts):
            mount.source = name_of_own(record.id, mount.target)
            anonymous.append(mount.source)
    return Settled(config, tuple(anonymous))


def _of_another(text: str, record_of: Callable[[str], Record]) -> Iterator[pb.MountInForce]:
    container_id, colon, mode = text.partition(":")
    if colon and mode not in ("ro", "rw"):
        raise InvalidArgument(
            f"invalid mode: {mode}", remedy="Take volumes from CONTAINER, CONTAINER:ro or CONTAINER:rw."
        )
    other = record_of(container_id)
    for each in other.mounts:
        if each.mount.type == types.TMPFS:
            continue
        taken = copy_of(each)
        taken.mount.read_only = each.mount.read_only or mode == "ro"
        if each.anonymous and each.mount.source not in other.created.anonymous:
            # It is stored in the other container's directory, and is removed with it.
            bound = types.Mount(type=types.BIND, source=each.directory, target=each.mount.target)
            bound.read_only = taken.mount.read_only
            taken = pb.MountInForce(mount=bound)
        elif each.mount.type == types.VOLUME:
            taken.mount.no_copy = True
        yield taken


def described(record: Record, host: build.HostFacts, driver_of: Callable[[str], str]) -> tuple[pb.MountInForce, ...]:
    """Return all mounts of a container as the API reports them. `driver_of` returns the driver of a named volume."""
    found = []
    for mount in mounts_of(record.config, record.created.image):
        told = pb.MountInForce(mount=mount, directory=mount.source if mount.type == types.BIND else "")
        if mount.type == types.VOLUME:
            told.directory = build.volume_directory(record.id, mount, host)
            told.anonymous = not mount.source or mount.source in record.created.anonymous
            told.driver = mount.volume.driver or driver_of(mount.source)
            told.mount.source = mount.source or name_of_own(record.id, mount.target)
        found.append(told)
    return tuple(found)


def _is_nameless(mount: types.Mount) -> bool:
    return mount.type == types.VOLUME and not mount.source


def _place(mount: types.Mount) -> str:
    return posixpath.normpath(mount.target)
