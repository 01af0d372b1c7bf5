"""Build a large folder's image as one small layer on its previous image, so that an edit does not copy every file.

The client caches the list of files that it last built. Without that cache or that image, the whole folder is built.
A deleted file stays in the lower layers, where a merge ignores it, since it is not in the manifest.
"""

import hashlib
import stat
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from msgspec import Struct

from pyswarm.cli.library.projects.building.build_inputs import Inputs
from pyswarm.cli.library.projects.building.file_hashes import cache_directory, read_cache, write_cache
from pyswarm.common.dockerfile.urls import IMAGE
from pyswarm.common.specs.storage.folder_manifest import FileVersion
from pyswarm.proto.v1 import build_pb2 as pb

FILES_MIN: Final = 500
LAYERS_MAX: Final = 16


class FolderImage(Struct, frozen=True):
    """`files` are those of all its layers. Another client's image of the same folder may have other deleted ones."""

    files: Mapping[bytes, FileVersion]
    layers: int


def make_incremental(
    name: str, request: pb.BuildRequest, inputs: Inputs, stored: Collection[str]
) -> tuple[Inputs, FolderImage]:
    """Change `request` if it can build on one of the `stored` images, which are pinned references.

    Return the files to offer, and what the image will contain. Raises OSError.
    """
    assert inputs.files is not None
    new = inputs.files.manifest.files
    whole = FolderImage(new, layers=1)
    reference, previous = read_cache(_cache_file(name), tuple[str, FolderImage]) or ("", whole)
    if reference not in stored or previous.layers >= LAYERS_MAX or len(new) < FILES_MIN:
        return inputs, whole
    old = previous.files
    changed = {path for path, version in new.items() if old.get(path) != version}
    # A layer of copied files cannot safely replace a link, or change a path's type.
    if not all(stat.S_IFMT(old[p].mode) == stat.S_IFMT(new[p].mode) != stat.S_IFLNK for p in changed if p in old):
        return inputs, whole
    for path in list(changed):
        while path := path.rpartition(b"/")[0]:
            changed.add(path)
    entries = inputs.files.entries(changed)
    request.dockerfile_text = b"FROM previous\nCOPY . /\n"
    request.named_contexts["previous"].address = IMAGE + reference
    request.context.directory += " increment"  # the node keeps its copy of the whole folder
    directory = replace(inputs.directories[""], listing=lambda _: entries)
    return replace(inputs, directories={"": directory}), FolderImage({**old, **new}, previous.layers + 1)


def remember_build(name: str, reference: str, image: FolderImage) -> None:
    write_cache(_cache_file(name), (reference, image))


def _cache_file(name: str) -> Path:
    return cache_directory() / "folder-manifests" / hashlib.sha256(name.encode()).hexdigest()[:32]
