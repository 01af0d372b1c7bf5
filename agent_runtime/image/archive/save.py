"""`image save`: stream images as an archive, reassembling their layers. `layout.py` defines the archive's contents."""

import tarfile
from collections.abc import Generator, Iterable, Iterator, Sequence

from pyswarm.agent_runtime.image.archive.layout import ArchiveFile, ImageToSave, files_of
from pyswarm.agent_runtime.image.catalogue import Catalogue
from pyswarm.agent_runtime.image.layers.layer_store import LayerStore
from pyswarm.agent_runtime.image.manifest import chain_ids
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import InvalidReference

_CHUNK_BYTES = 1 << 20
_END = bytes(2 * tarfile.BLOCKSIZE)


def images_to_save(catalogue: Catalogue, references: Sequence[str]) -> list[ImageToSave]:
    """Blocks. Raises NotFound."""
    names: dict[str, list[str]] = {}
    for reference in references:
        for digest, name in _images_of(catalogue, reference):
            names.setdefault(digest, []).extend([name] if name else [])
    return [
        ImageToSave(catalogue.config_of(digest), catalogue.info(digest).diff_ids, tuple(sorted(set(image_names))))
        for digest, image_names in names.items()
    ]


def save_images(layers: LayerStore, images: Sequence[ImageToSave]) -> Iterator[bytes]:
    """Yield an archive of images, in chunks of any size. Blocks. Raises NotFound, WrongDigest."""
    chains: dict[str, str] = {}
    for image in images:
        chains.update(zip(image.diff_ids, chain_ids(image.diff_ids), strict=True))
    sizes = {diff_id: layers.recipes.sizes(diff_id)[0] for diff_id in chains}
    for file in files_of(images, sizes):
        yield _header_of(file)
        if file.diff_id:
            yield from layers.archive(chains[file.diff_id], file.diff_id)
        else:
            yield file.content
        yield _padding_of(file)
    yield _END


def _images_of(catalogue: Catalogue, name_or_id: str) -> Iterator[tuple[str, str]]:
    """Yield pairs of manifest digest and name to save it under. A repository without a tag may match several images."""
    try:
        reference = parse_reference(name_or_id)
        is_repository = not reference.digest and not name_or_id.endswith(f":{reference.tag}")
    except InvalidReference:
        is_repository = False
    if is_repository and (tagged := catalogue.references.tagged(reference.name)):
        for name in tagged:
            yield catalogue.find(name)[0], name
        return
    digest, stored_name = catalogue.find(catalogue.pinned(name_or_id) or name_or_id)
    name, at, _ = stored_name.partition("@")
    # An image pulled by digest alone has no tag to be saved with.
    yield digest, name if not at or ":" in name.rpartition("/")[2] else ""


def _header_of(file: ArchiveFile) -> bytes:
    """Return a file's tar header. It has no timestamp, so identical images give identical archives."""
    entry = tarfile.TarInfo(file.name)
    entry.size, entry.mode = file.size, 0o644
    return entry.tobuf(tarfile.PAX_FORMAT, "utf-8")


def _padding_of(file: ArchiveFile) -> bytes:
    return bytes(-file.size % tarfile.BLOCKSIZE)


def rechunked(parts: Iterable[bytes], min_bytes: int = _CHUNK_BYTES) -> Generator[bytes]:
    """Yield the same bytes in chunks of at least `min_bytes`, except for the last."""
    buffer = bytearray()
    for part in parts:
        buffer += part
        if len(buffer) >= min_bytes:
            yield bytes(buffer)
            buffer.clear()
    if buffer:
        yield bytes(buffer)
