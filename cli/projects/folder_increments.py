"""Build a large folder's image as one small layer on its previous image, so that an edit does not copy every file.

The client caches the manifest that it last built. Without that cache, or without that image, the whole folder is built.
"""

import hashlib
import stat
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from msgspec import Struct, msgpack

from pyswarm.cli.projects.build_inputs import Inputs
from pyswarm.cli.projects.file_hashes import cache_directory, read_cache, write_cache
from pyswarm.common.dockerfile.urls import IMAGE
from pyswarm.common.specs.folder_manifest import MANIFEST_NAME, Manifest
from pyswarm.proto.v1 import build_pb2 as pb

FILES_MIN: Final = 500
LAYERS_MAX: Final = 16


class _Built(Struct, frozen=True):
    digest: str
    manifest: bytes
    layers: int


def make_incremental(
    name: str, request: pb.BuildRequest, inputs: Inputs, stored: Mapping[str, str]
) -> tuple[Inputs, int]:
    """Change `request` if it can build on one of the `stored` images, which are by the digest of their inputs.

    Return the files to offer, and how many layers the image will have.
    """
    built = read_cache(_cache_file(name), _Built)
    if built is None or built.digest not in stored or built.layers >= LAYERS_MAX:
        return inputs, 1
    old, new = (msgpack.decode(manifest, type=Manifest).files for manifest in (built.manifest, inputs.manifest))
    changed = {path for path, version in new.items() if old.get(path) != version}
    # A layer of copied files can neither delete a path nor safely replace a link or a directory.
    is_additive = old.keys() <= new.keys() and all(
        stat.S_IFMT(old[path].mode) == stat.S_IFMT(new[path].mode) != stat.S_IFLNK for path in changed & old.keys()
    )
    if len(new) < FILES_MIN or not is_additive:
        return inputs, 1
    for path in list(changed):
        while path := path.rpartition(b"/")[0]:
            changed.add(path)
    directory = inputs.directories[""]
    assert directory.listing is not None
    entries = [
        entry for entry in directory.listing(()) if entry.path in changed or entry.path == MANIFEST_NAME.encode()
    ]
    request.dockerfile_text = b"FROM previous\nCOPY . /\n"
    request.named_contexts["previous"].address = IMAGE + stored[built.digest]
    request.context.directory += " increment"  # the node keeps its copy of the whole folder
    return replace(inputs, directories={"": replace(directory, listing=lambda _: entries)}), built.layers + 1


def remember_build(name: str, inputs: Inputs, layers: int) -> None:
    write_cache(_cache_file(name), _Built(inputs.digest, inputs.manifest, layers))


def _cache_file(name: str) -> Path:
    return cache_directory() / "folder-manifests" / hashlib.sha256(name.encode()).hexdigest()[:32]
