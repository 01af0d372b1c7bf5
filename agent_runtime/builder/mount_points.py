"""A container's mount points. Files and directories created only to be mounted over must not end up in a layer."""

from pathlib import Path

import msgspec

from pyswarm.agent_runtime.container.state_directory import SPEC_FILE


class _Mount(msgspec.Struct):
    destination: str


class _Spec(msgspec.Struct):
    mounts: tuple[_Mount, ...] = ()


def mount_points(container: Path) -> list[str]:
    """Return the mount points, with the image's symlinks resolved. Empty if the container has no OCI spec yet."""
    try:
        spec = msgspec.json.decode((container / SPEC_FILE).read_bytes(), type=_Spec)
    except (FileNotFoundError, msgspec.DecodeError):
        return []
    return [mount.destination for mount in spec.mounts]
