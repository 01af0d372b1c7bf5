"""Rows for `image ls --cluster`: the images stored in the cluster, and the nodes that hold them."""

from collections.abc import Sequence

from pyswarm.cli.view.images.local_images import split_reference
from pyswarm.cli.view.table import Row, column
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.values.human import ago, size
from pyswarm.proto.v1 import layers_pb2 as pb

COLUMNS = (
    column("REPOSITORY", "Repository"),
    column("TAG", "Tag"),
    column("DIGEST", "Digest"),
    column("PUSHED", "PushedSince"),
    column("SIZE", "Size"),
    column("KEEPERS", "Keepers"),
)


def cluster_image_rows(images: Sequence[pb.ClusterImageStatus], *, now: float, full_digest: bool) -> list[Row]:
    """Return a row for each image, newest first. The row's ID is the reference that `image rm --cluster` accepts."""
    return [
        _row(image, now, full_digest) for image in sorted(images, key=lambda item: (-item.pushed_at, item.reference))
    ]


def _row(image: pb.ClusterImageStatus, now: float, full_digest: bool) -> Row:
    repository, tag = split_reference(image.reference)
    digest = image.reference.partition("@")[2]
    return {
        "ID": image.reference,
        "Repository": repository,
        "Tag": f"{tag} (former)" if image.is_former else tag,
        "Digest": digest if full_digest else digest.removeprefix("sha256:")[:12],
        "PushedAt": rfc3339_micros(image.pushed_at),
        "PushedSince": ago(image.pushed_at, now),
        "Size": size(image.size_bytes),
        "Stack": image.stack,
        "Keepers": ", ".join(map(_holder_text, image.keepers)),
    }


def _holder_text(holder: pb.ImageHolder) -> str:
    return holder.name + (" (down)" if holder.is_down else "" if holder.has_it else " (fetching)")
