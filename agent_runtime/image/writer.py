"""The store's interface for creating images: protect new layers from garbage collection, then name the result.

An image exists once its name is written, which happens after its layers, config and manifest. If the daemon is killed
before that, the next garbage collection removes the leftovers.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import Any

import msgspec

from pyswarm.agent_runtime.image.archive.layout import LAYER_TYPE, manifest_of
from pyswarm.agent_runtime.image.catalogue import Catalogue, LocalImage
from pyswarm.agent_runtime.image.content import ContentStore
from pyswarm.agent_runtime.image.layer_holds import LayerHolds, Stack
from pyswarm.agent_runtime.image.layers.layer_store import LayerStore
from pyswarm.agent_runtime.image.manifest import Descriptor, chain_ids, digest_of, read_manifest
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import InvalidReference

Hold = Callable[[Stack], Awaitable[bool]]
"""Protects layers from garbage collection, including ones not yet created. Returns whether all are present."""


def image_name(text: str) -> str:
    """Return the fully qualified name for a new image. Raises InvalidReference."""
    reference = parse_reference(text)
    if reference.digest:
        raise InvalidReference(
            f"invalid tag {text}: it contains a digest", remedy="Give a repository and a tag: NAME:TAG."
        )
    return str(reference)


@dataclass(frozen=True)
class ImageWriter:
    """Creates images. `gc_paused` waits for a running garbage collection and blocks new ones; `collect` runs one."""

    content: ContentStore
    layers: LayerStore
    catalogue: Catalogue
    holds: LayerHolds
    gc_paused: Callable[[], AbstractAsyncContextManager[None]]
    collect: Callable[[], Awaitable[None]]
    temporary_images: dict[str, LocalImage] = field(default_factory=dict)

    @asynccontextmanager
    async def hold_layers(self) -> AsyncIterator[Hold]:
        stacks: set[Stack] = set()

        async def hold(stack: Stack) -> bool:
            async with self.gc_paused():
                stacks.add(stack)
            return all(map(self.layers.has, chain_ids(stack)))

        self.holds.active[hold] = stacks
        try:
            yield hold
        finally:
            del self.holds.active[hold]

    def directories(self, stack: Stack) -> list[str]:
        """Return the directories of unpacked layers, lowest first, or one empty directory for an empty stack."""
        return [str(self.layers.path(chain)) for chain in chain_ids(stack)] or [str(self.catalogue.empty_layer)]

    @contextmanager
    def temporary_image(self, name: str, stack: Stack) -> Iterator[None]:
        """Expose held layers under a name, as an image without a config, so that containers can use them."""
        layers = tuple(map(self.layers.path, chain_ids(stack))) or (self.catalogue.empty_layer,)
        self.temporary_images[name] = LocalImage(name, name, (), {"config": {}}, layers)
        try:
            yield
        finally:
            del self.temporary_images[name]

    def blobs_of(self, image: LocalImage) -> dict[str, Descriptor]:
        """Return the registry blobs of an image's layers, by diff id. A push of an image based on it may skip them."""
        manifest = read_manifest(self.catalogue.manifest_of(image.digest), image.digest)
        return dict(zip(image.config["rootfs"]["diff_ids"], manifest.layers, strict=True))

    async def add(
        self,
        config: Mapping[str, Any],
        names: Sequence[str],
        blobs: Mapping[str, Descriptor],
        *,
        for_cluster: bool = False,
    ) -> LocalImage:
        """Create an image from held layers. `names` come from `image_name`. Raises ResourceExhausted."""
        data = msgspec.json.encode(config, order="sorted")

        def ensure_blob(document: bytes, digest: str) -> str:
            return digest if self.content.is_intact(digest) else self.content.put(document)

        def write() -> str:
            layers = [self._blob(diff_id, blobs.get(diff_id)) for diff_id in config["rootfs"]["diff_ids"]]
            manifest = manifest_of(ensure_blob(data, digest_of(data)), len(data), layers)
            return ensure_blob(manifest, digest_of(manifest))

        async with self.gc_paused():
            digest = await run_to_completion(write)
            self.register(digest, names, for_cluster=for_cluster)
            return self.catalogue.image(digest)

    def register(self, digest: str, names: Sequence[str], *, for_cluster: bool) -> None:
        """Add a complete image to the node's list.

        An image for the cluster gets no names, because the managers have not accepted it yet. It counts as a copy, so
        that garbage collection may remove it once the cluster no longer retains it here.
        """
        references = self.catalogue.references
        references.assign_names(() if for_cluster else names, digest, for_task=for_cluster, is_private=for_cluster)
        if for_cluster:
            references.origins.tagged(digest, SYSTEM_CLOCK.now())

    def _blob(self, diff_id: str, blob: Descriptor | None) -> tuple[str, int, str]:
        if blob is None:
            return diff_id, self.layers.recipes.sizes(diff_id)[0], LAYER_TYPE
        return blob.digest, blob.size, blob.media_type
