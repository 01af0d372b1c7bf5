"""Rows for `volume ls`."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from pyswarm.cli.view.table import Row, column
from pyswarm.proto.v1 import runtime_pb2 as pb

VOLUME_COLUMNS = (column("DRIVER", "Driver"), column("VOLUME NAME", "Name"))


class StoredVolume(Struct, frozen=True):
    """A volume on this node, as its runtime reports it. `containers` are those that use it.

    `target` is the mount point of an anonymous volume, which belongs to one container.
    """

    name: str
    created_at: float
    labels: Mapping[str, str]
    directory: str
    containers: tuple[str, ...]
    target: str = ""
    options: Mapping[str, str] = {}
    driver: str = ""


def stored_volume(message: pb.Volume) -> StoredVolume:
    return StoredVolume(
        message.name,
        message.created_at,
        dict(message.labels),
        message.directory,
        tuple(message.containers),
        message.target,
        dict(message.options),
        message.driver,
    )


def volume_rows(volumes: Sequence[StoredVolume]) -> list[Row]:
    return [volume_row(volume) for volume in volumes]


def volume_row(volume: StoredVolume) -> Row:
    return {
        "Driver": volume.driver or "local",
        "Name": volume.name,
        "Scope": "local",
        "Mountpoint": volume.directory,
        "Labels": ",".join(f"{key}={value}" for key, value in sorted(volume.labels.items())),
    }
