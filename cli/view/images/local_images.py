"""Rows for `image ls` and JSON for `image inspect`."""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct

from pyswarm.cli.view.table import Row, column
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.image_list import inspect_fields, matches_reference
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.values.human import ago, size
from pyswarm.common.values.image_reference import parse_reference, without_digest
from pyswarm.proto.v1 import runtime_pb2 as pb

IMAGE_COLUMNS = (
    column("REPOSITORY", "Repository"),
    column("TAG", "Tag"),
    column("IMAGE ID", "ID"),
    column("CREATED", "CreatedSince"),
    column("SIZE", "Size"),
)
DIGEST_COLUMNS = (*IMAGE_COLUMNS[:2], column("DIGEST", "Digest"), *IMAGE_COLUMNS[2:])
_NONE = "<none>"


class StoredImage(Struct, frozen=True):
    """An image on this node, as its runtime reports it."""

    id: str
    digest: str
    references: tuple[str, ...]
    size_bytes: int
    created_at: float
    architecture: str = ""
    os: str = ""


def image_rows(images: Sequence[StoredImage], *, now: float, no_trunc: bool = False) -> list[Row]:
    """Return one row for each name of each image, the newest image first.

    A tag that was pulled both with a digest (by a service) and without one counts as one name.
    """
    rows = (
        _row(image, reference, now, no_trunc)
        for image in sorted(images, key=lambda i: (-i.created_at, i.id))
        for reference in image.references or ("",)
    )
    return list({(row["ID"], row["Repository"], row["Tag"], row["Digest"]): row for row in rows}.values())


def listed_names(images: Sequence[pb.Image]) -> list[list[str]]:
    """Return the names under which each image is listed.

    Tasks pull TAG@DIGEST, so many images can have one tag. It is shown only for the image that it resolves to on this
    node. The others are listed as REPOSITORY@DIGEST, with the tag `<none>`.
    """
    oldest_first = sorted(images, key=lambda image: image.details.tagged_at)
    owners = {name.partition("@")[0]: image.id for image in oldest_first for name in image.references}
    owners |= {name: image.id for image in images for name in image.references}

    def listed(name: str, image_id: str) -> str:
        (repository, tag), (tagged, _, digest) = split_reference(name), name.partition("@")
        return tagged if tag and owners[tagged] == image_id else f"{repository}@{digest}"

    return [list(dict.fromkeys(listed(name, image.id) for name in image.references)) for image in images]


def filter_cluster_images(rows: Sequence[Row], filters: Filters) -> list[Row]:
    """Return the rows of the cluster's images that match. Each has a name, so none is dangling."""
    if filters.flag("dangling"):
        return []
    patterns = filters.values("reference")
    return [
        row
        for row in rows
        if not patterns
        or any(matches_reference(parse_reference(without_digest(row["ID"])), pattern) for pattern in patterns)
    ]


def image_json(image: pb.Image, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return what `image inspect` prints. A repository without a registry digest is listed with the manifest's."""
    fields = inspect_fields(image, config)
    tagged, pinned = ({split_reference(name)[0] for name in fields[key]} for key in ("RepoTags", "RepoDigests"))
    fields["RepoDigests"] += [f"{repository}@{image.digest}" for repository in sorted(tagged - pinned) if image.digest]
    return fields | {
        "Created": rfc3339_micros(image.created_at),
        "Size": image.size_bytes,
        "Config": config.get("config") or {},
    }


def _row(image: StoredImage, reference: str, now: float, no_trunc: bool) -> Row:
    repository, tag = split_reference(parse_reference(reference).familiar) if reference else ("", "")
    return {
        "Repository": repository or _NONE,
        "Tag": tag or _NONE,
        "Digest": image.digest or _NONE,
        "ID": image.id if no_trunc else image.id.removeprefix("sha256:")[:12],
        "CreatedAt": rfc3339_micros(image.created_at),
        "CreatedSince": ago(image.created_at, now) if image.created_at > 0 else "N/A",
        "Size": size(image.size_bytes),
    }


def split_reference(reference: str) -> tuple[str, str]:
    """Return (repository, tag) without a digest; a colon before a slash belongs to a port."""
    name, _, _ = reference.partition("@")
    repository, colon, tag = name.rpartition(":")
    return (repository, tag) if colon and "/" not in tag else (name, "")
