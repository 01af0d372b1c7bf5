"""Rows for `system df`: a node's disk usage, and how much of it is reclaimable (pure)."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec import Struct

from pyswarm.cli.view.containers import StoredContainer
from pyswarm.cli.view.images import IMAGE_COLUMNS, StoredImage, image_rows
from pyswarm.cli.view.table import Row, column
from pyswarm.cli.view.volumes import StoredVolume
from pyswarm.common.values.human import size

_DIGITS = 4

KIND_COLUMNS = (
    column("TYPE", "Type"),
    column("TOTAL", "TotalCount"),
    column("ACTIVE", "Active"),
    column("SIZE", "Size"),
    column("RECLAIMABLE", "Reclaimable"),
)
IMAGE_USAGE_COLUMNS = (
    *IMAGE_COLUMNS,
    column("SHARED SIZE", "SharedSize"),
    column("UNIQUE SIZE", "UniqueSize"),
    column("CONTAINERS", "Containers"),
)
CONTAINER_COLUMNS = (
    column("CONTAINER ID", "ID"),
    column("IMAGE", "Image"),
    column("COMMAND", "Command"),
    column("LOCAL VOLUMES", "LocalVolumes"),
    column("SIZE", "Size"),
    column("CREATED", "RunningFor"),
    column("STATUS", "Status"),
    column("NAMES", "Names"),
)
VOLUME_COLUMNS = (column("VOLUME NAME", "Name"), column("LINKS", "Links"), column("SIZE", "Size"))


class Usage(Struct, frozen=True):
    """A node's objects and their sizes. Images are measured by layer, since they share layers."""

    images: Sequence[StoredImage]
    containers: Sequence[StoredContainer]
    volumes: Sequence[StoredVolume]
    layers_of: Mapping[str, Sequence[str]]
    """By the image's id."""
    layer_bytes: Mapping[str, int]
    container_bytes: Mapping[str, int]
    volume_bytes: Mapping[str, int]

    def bytes_of(self, layers: Iterable[str]) -> int:
        return sum(self.layer_bytes.get(layer, 0) for layer in layers)


def kind_rows(usage: Usage) -> list[Row]:
    """Return a row for each kind of thing: how many there are, how many are in use, their size."""
    used = {container.image_id for container in usage.containers} & set(usage.layers_of)
    held = {layer for image in used for layer in usage.layers_of[image]}
    alive = [one.id for one in usage.containers if one.state in ("running", "paused")]
    mounted = [volume.name for volume in usage.volumes if volume.containers]
    return [
        _kind("Images", usage.layers_of, used, sum(usage.layer_bytes.values()), usage.bytes_of(held)),
        _kind("Containers", usage.containers, alive, *_totals(usage.container_bytes, alive)),
        _kind("Local Volumes", usage.volumes, mounted, *_totals(usage.volume_bytes, mounted)),
    ]


def _totals(sizes: Mapping[str, int], used: Collection[str]) -> tuple[int, int]:
    return sum(sizes.values()), sum(sizes.get(name, 0) for name in used)


def _kind(name: str, objects: Collection[object], used: Collection[object], total: int, needed: int) -> Row:
    free = total - needed
    share = f" ({100 * free // total}%)" if total else ""
    return {
        "Type": name,
        "TotalCount": str(len(objects)),
        "Active": str(len(used)),
        "Size": size(total, _DIGITS),
        "Reclaimable": f"{size(free, _DIGITS)}{share}",
    }


def image_usage_rows(usage: Usage, *, now: float) -> list[Row]:
    owners = Counter(layer for layers in usage.layers_of.values() for layer in set(layers))
    containers = Counter(container.image_id for container in usage.containers)
    rows: list[Row] = []
    for row in image_rows(usage.images, now=now, no_trunc=True):
        layers = set(usage.layers_of.get(row["ID"], ()))
        shared = usage.bytes_of(layer for layer in layers if owners[layer] > 1)
        whole = usage.bytes_of(layers)
        rows.append({
            **row,
            "ID": row["ID"].removeprefix("sha256:")[:12],
            "Size": size(whole, _DIGITS),
            "SharedSize": size(shared, _DIGITS),
            "UniqueSize": size(whole - shared, _DIGITS),
            "Containers": str(containers[row["ID"]]),
        })  # fmt: skip
    return rows


def volume_usage_rows(usage: Usage) -> list[Row]:
    return [
        {
            "Name": volume.name,
            "Links": str(len(volume.containers)),
            "Size": size(usage.volume_bytes.get(volume.name, 0), _DIGITS),
        }
        for volume in usage.volumes
    ]
