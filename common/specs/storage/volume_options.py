"""Validate and interpret a volume's driver and options (pure).

The driver `local` has Docker's three options (moby volume/local), which describe a file system to mount: `type` and
`device` as mount(8) takes them, and `o` for what follows `-o`. A host directory is `type=none,o=bind`. Without options,
a volume is a plain directory. Other drivers are plugins on the nodes and interpret their options themselves.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.spec import Mount, TaskSpec, VolumeSpec, mounts_of
from pyswarm.proto.model.states import MountType

LOCAL: Final = "local"
CLUSTER: Final = "cluster"
"""cluster_volumes.py interprets the options of this driver."""
PLUGIN_SOCKETS: Final = "/run/docker/plugins"
"""Where a driver listens, as DRIVER.sock."""
VOLUMES_OF_LABEL: Final = "pyswarm.volumes-of."
"""A node with this label, followed by the id of a removed node, has the volumes that the removed node had."""
_LOCAL_OPTIONS = ("type", "device", "o")
_BINDS = frozenset({"bind", "rbind"})
_WORD = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
_OPTIONS_REMEDY = (
    "Write type=nfs,device=:/path,o=addr=SERVER, type=tmpfs,device=tmpfs or type=none,device=/directory,o=bind."
)

EXISTING_VOLUME: Final = VolumeSpec(CLUSTER, {"external": "true"})
"""The `volume` of a mount of type `cluster`."""


def volume_problems(driver: str, options: Mapping[str, str]) -> Iterator[Problem]:
    if driver not in ("", LOCAL):
        if not _WORD.fullmatch(driver):
            yield Problem(
                f'invalid volume driver "{driver}"',
                "Use the name of the driver's socket on the nodes, without .sock: /run/docker/plugins/DRIVER.sock.",
            )
        return
    for key, value in options.items():
        if key == "size":
            yield Problem("the volume option size is not supported", "With type=tmpfs, write o=size=64m.")
        elif key not in _LOCAL_OPTIONS:
            yield Problem(
                f"the volume option {key!r} is unknown", f"The local driver accepts {', '.join(_LOCAL_OPTIONS)}."
            )
        if "\0" in value:
            yield Problem(f"the volume option {key} contains a NUL character", "Leave it out.")
    kind, device = options.get("type", ""), options.get("device", "")
    if any(key in options for key in _LOCAL_OPTIONS) and not (kind and device):
        yield Problem(f"the volume option {'type' if device else 'device'} is missing", _OPTIONS_REMEDY)
        return
    is_bind = is_bind_volume(options)
    if kind in ("nfs", "nfs4") and device.startswith(":") and "addr=" not in options.get("o", ""):
        yield Problem("the volume has no server", "Add o=addr=SERVER, or write device=SERVER:/path.")
    if kind == "none" and not is_bind:
        yield Problem("a volume with type=none must be a bind mount", "Add o=bind to mount a host directory.")
    elif kind and not _WORD.fullmatch(kind) and not has_placeholder(kind):
        yield Problem(f"invalid file system type {kind!r}", _OPTIONS_REMEDY)
    if is_bind and not device.startswith("/") and not has_placeholder(device):
        yield Problem(f"the volume's device {device!r} is not an absolute path", "Give the directory's absolute path.")


def is_bind_volume(options: Mapping[str, str]) -> bool:
    """Whether the volume is a bind mount of an existing host directory."""
    return not _BINDS.isdisjoint(options.get("o", "").split(","))


def is_named_volume(mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and bool(mount.source)


def is_cluster_mount(mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and mount.volume is not None and mount.volume.driver == CLUSTER


def single_node_volumes(task: TaskSpec) -> list[str]:
    """Return the volumes whose users must all run on one node. Shared storage is the same on every node anyway."""
    return [mount.source for mount in mounts_of(task) if mount.single_node and is_node_local_volume(mount)]


def is_node_local_volume(mount: Mount) -> bool:
    """Whether this is a named volume whose data exists only on the task's node.

    Remote file systems and plugin volumes are the same on every node. A host directory must be provided by the
    administrator, as with a bind mount. A block device is local to its machine.
    """
    if not is_named_volume(mount):
        return False
    if mount.volume is None:
        return True
    device = mount.volume.options.get("device", "")
    return mount.volume.driver in ("", LOCAL) and (not device or device.startswith("/dev/"))


def is_existing_cluster_mount(mount: Mount) -> bool:
    """Whether this is a mount of type `cluster`, which neither creates nor configures its volume."""
    return mount.type is MountType.VOLUME and mount.volume == EXISTING_VOLUME
