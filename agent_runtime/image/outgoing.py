"""`image save`: stream images as an archive, reassembling their layers. `layout.py` defines the archive's contents."""

from collections.abc import Generator, Iterable, Iterator, Sequence

from pyswarm.agent_runtime.image.catalogue import Catalogue
from pyswarm.agent_runtime.image.layers import LayerStore
from pyswarm.agent_runtime.image.saving import END, Saved, files_of, head_of, padding_of
from pyswarm.proto.codec.image_reference import parse_reference
from pyswarm.proto.errors import InvalidReference

_PIECE_BYTES = 1 << 20


def saved(known: Catalogue, layers: LayerStore, wanted: Sequence[str]) -> Iterator[bytes]:
    """Yield an archive of images, in chunks of any size. Blocks. Raises NotFound, WrongDigest."""
    names: dict[str, list[str]] = {}
    for each in wanted:
        for digest, name in _images_of(known, each):
            names.setdefault(digest, []).extend([name] if name else [])
    images: list[Saved] = []
    chains: dict[str, str] = {}
    sizes: dict[str, int] = {}
    for digest, given in names.items():
        facts = known.facts(digest)
        images.append(Saved(known.config_of(digest), facts.diff_ids, tuple(sorted(set(given)))))
        chains.update(zip(facts.diff_ids, facts.chains, strict=True))
        sizes.update({diff_id: layers.recipes.sizes(diff_id)[0] for diff_id in facts.diff_ids})
    for file in files_of(images, sizes):
        yield head_of(file)
        if file.diff_id:
            yield from layers.archive(chains[file.diff_id], file.diff_id)
        else:
            yield file.content
        yield padding_of(file)
    yield END


def _images_of(known: Catalogue, wanted: str) -> Iterator[tuple[str, str]]:
    """Yield pairs of manifest digest and name to save it under. A repository without a tag may match several images."""
    try:
        reference = parse_reference(wanted)
        is_repository = not reference.digest and not wanted.endswith(f":{reference.tag}")
    except InvalidReference:
        is_repository = False
    if is_repository and (tagged := known.references.tagged(reference.name)):
        for name in tagged:
            yield known.find(name)[0], name
        return
    digest, named = known.find(known.pinned(wanted) or wanted)
    name, at, _ = named.partition("@")
    # An image pulled by digest alone has no tag to be saved with.
    yield digest, name if not at or ":" in name.rpartition("/")[2] else ""


def gathered(parts: Iterable[bytes]) -> Generator[bytes]:
    """Yield the same bytes in chunks of at least a megabyte, except for the last."""
    waiting = bytearray()
    for part in parts:
        waiting += part
        if len(waiting) >= _PIECE_BYTES:
            yield bytes(waiting)
            waiting.clear()
    if waiting:
        yield bytes(waiting)
