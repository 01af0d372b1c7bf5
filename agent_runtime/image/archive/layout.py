"""Layout of an `image save` archive, readable by old and new versions of `docker load` and by OCI tools. Pure.

It is an OCI layout with Docker's `manifest.json` beside it. Layers are plain tars named by diff id: each occurs once,
and its size is known before it is reassembled.
"""

from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct, json

from pyswarm.agent_runtime.image.manifest import digest_of
from pyswarm.common.values.image_reference import parse_reference

CONFIG_TYPE = "application/vnd.oci.image.config.v1+json"
LAYER_TYPE = "application/vnd.oci.image.layer.v1.tar"
MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"
_INDEX_TYPE = "application/vnd.oci.image.index.v1+json"
_OCI_TYPES = {"application/vnd.docker.image.rootfs.diff.tar.gzip": f"{LAYER_TYPE}+gzip"}
_DIRECTORY = "blobs/sha256/"


class ImageToSave(Struct, frozen=True):
    """An image to save, with its `names` and the `diff_ids` of its layers, lowest first."""

    config: bytes
    diff_ids: tuple[str, ...]
    names: tuple[str, ...]


class ArchiveFile(Struct, frozen=True):
    """A file of the archive: `content`, or the archive of the layer `diff_id`."""

    name: str
    size: int
    content: bytes = b""
    diff_id: str = ""


def files_of(images: Sequence[ImageToSave], sizes: Mapping[str, int]) -> Iterator[ArchiveFile]:
    """Yield the archive's files in order. `sizes` maps each diff id to the size of the layer's archive."""
    blobs: dict[str, ArchiveFile] = {}
    docker_manifest, entries = [], []
    for image in images:
        layers = [(diff_id, sizes[diff_id]) for diff_id in image.diff_ids]
        config = digest_of(image.config)
        manifest = manifest_of(config, len(image.config), [(digest, size, LAYER_TYPE) for digest, size in layers])
        for data in (image.config, manifest):
            blobs[digest_of(data)] = ArchiveFile(_path(digest_of(data)), len(data), data)
        for diff_id, size in layers:
            blobs[diff_id] = ArchiveFile(_path(diff_id), size, diff_id=diff_id)
        references = [parse_reference(name) for name in image.names]
        docker_manifest.append(
            {
                "Config": _path(config),
                "RepoTags": [reference.familiar for reference in references] or None,
                "Layers": [_path(diff_id) for diff_id in image.diff_ids],
            }
        )
        descriptor = {"mediaType": MANIFEST_TYPE, "digest": digest_of(manifest), "size": len(manifest)}
        for reference in references:
            names = {"io.containerd.image.name": str(reference), "org.opencontainers.image.ref.name": reference.tag}
            entries.append({**descriptor, "annotations": names})
        entries += [] if references else [descriptor]
    yield _document("oci-layout", {"imageLayoutVersion": "1.0.0"})
    yield _document("index.json", {"schemaVersion": 2, "mediaType": _INDEX_TYPE, "manifests": entries})
    yield _document("manifest.json", docker_manifest)
    yield from (blobs[digest] for digest in sorted(blobs))


def manifest_of(config: str, config_size: int, layers: Sequence[tuple[str, int, str]]) -> bytes:
    """Return the manifest for an image with these layers, each given by digest, size and media type."""
    return json.encode(
        {
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": {"mediaType": CONFIG_TYPE, "digest": config, "size": config_size},
            "layers": [
                {"mediaType": _OCI_TYPES.get(kind, kind), "digest": digest, "size": size}
                for digest, size, kind in layers
            ],
        }
    )


def _document(name: str, content: object) -> ArchiveFile:
    data = json.encode(content)
    return ArchiveFile(name, len(data), data)


def _path(digest: str) -> str:
    return _DIRECTORY + digest.removeprefix("sha256:")
