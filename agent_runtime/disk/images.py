"""Image garbage collector: frees disk space by removing images. `policy.py` decides which, and in which order."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from pyswarm.agent_runtime.disk.policy import (
    Candidate,
    DiskUsage,
    bytes_to_free,
    eviction_order,
    retention_reason,
    select_evictions,
)
from pyswarm.agent_runtime.image.catalogue import Catalogue
from pyswarm.agent_runtime.image.manifest import chain_ids
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.common.node.kept_images import read_kept_images
from pyswarm.common.rules.image_retention import FOR_THE_CLUSTER, image_retention_reason
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import NotFound, PermissionDenied, SwarmError
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)

_REGISTRY_TIMEOUT_SECONDS = 20.0
_RECHECK_SECONDS = 3600.0
"""How long to wait before asking a registry again after it failed to confirm that it has an image."""


class ImageCollector:
    """Removes unused images. `used_at` maps image IDs to their last use, and `in_use` returns the IDs that containers
    use or are about to use. `pinned_file` is the agent's list of the images that the cluster needs on this node.
    `on_removed` is called with each removed ID.
    """

    def __init__(
        self,
        store: ImageStore,
        *,
        pinned_file: Path,
        used_at: Mapping[str, float],
        in_use: Callable[[], set[str]],
        on_removed: Callable[[str], None],
        clock: Clock,
    ) -> None:
        self._store = store
        self._pinned_file = pinned_file
        self._used_at = used_at
        self._in_use = in_use
        self._on_removed = on_removed
        self._clock = clock
        self._refusals: dict[str, tuple[float, str]] = {}
        """Time and reason, keyed by REPOSITORY@DIGEST, or by the name of a registry that did not answer."""

    async def forecast(self, disk: DiskUsage, mark_percent: int) -> pb.ImageGcPlan:
        """Return which images would be removed and why the others would stay, without contacting any registry."""
        cached, sizes = await self._build_cache_candidate(), await self._sizes()
        images, now = list(self._candidates()), self._clock.now()
        evictions = eviction_order([*images, cached], sizes, now=now)
        to_evict = {eviction.image.id for eviction in evictions}
        reasons = {item.id: retention_reason(item, now=now) or "its layers are needed anyway" for item in images}
        return pb.ImageGcPlan(
            mark_percent=mark_percent,
            used_bytes=disk.used_bytes,
            free_bytes=disk.free_bytes,
            turns=[pb.ImageGcCandidate(id=item.image.id, frees_bytes=item.freed_bytes) for item in evictions],
            stays={image: reason for image, reason in reasons.items() if image not in to_evict},
            used_at={item.id: item.used_at for item in images},
        )

    async def free_space(self, disk: DiskUsage, mark_percent: int) -> None:
        """Remove images until disk usage is below the threshold, or none is removable. Raises ResourceExhausted."""
        # Images removed during a pull are only deleted when it ends. Until then the disk looks fuller than it is.
        remaining = 0 if self._store.has_garbage else bytes_to_free(disk, mark_percent)
        cutoff = self._clock.monotonic() - _RECHECK_SECONDS
        self._refusals = {key: refusal for key, refusal in self._refusals.items() if refusal[0] > cutoff}
        while remaining > 0:
            cached, sizes = await self._build_cache_candidate(), await self._sizes()
            to_evict = select_evictions(
                eviction_order([*self._candidates(), cached], sizes, now=self._clock.now()), remaining
            )
            if not to_evict:
                return
            if not all([eviction.image.is_copy or await self._is_in_registry(eviction.image) for eviction in to_evict]):
                continue  # choose other images instead
            # While the registries were queried, an image may have been used or tagged.
            current = {candidate.id: candidate for candidate in self._candidates()}
            removed = [eviction for eviction in to_evict if current.get(eviction.image.id) == eviction.image]
            if not removed:
                return
            await self._store.remove_all({eviction.image.id for eviction in removed})
            for image, freed_bytes in ((eviction.image, eviction.freed_bytes) for eviction in removed):
                log.info(
                    "removed an image to free disk space", image=image.id, sources=image.sources, bytes=freed_bytes
                )
                self._on_removed(image.id)
                remaining -= freed_bytes

    async def _is_in_registry(self, image: Candidate) -> bool:
        for source in image.sources:
            if self._refusal_of(source):
                continue
            registry, now = parse_reference(source).registry, self._clock.monotonic()
            try:
                async with asyncio.timeout(_REGISTRY_TIMEOUT_SECONDS):
                    await self._store.check_in_registry(source)
                return True
            except NotFound:
                self._refusals[source] = now, f"{registry} no longer has it"
            except PermissionDenied:
                self._refusals[source] = now, f"{registry} denies this node access to it"
            except (SwarmError, TimeoutError):
                self._refusals[registry] = now, f"{registry} is unreachable"
        return False

    def _refusal_of(self, source: str) -> str:
        refusal = self._refusals.get(source) or self._refusals.get(source.partition("/")[0])
        return refusal[1] if refusal else ""

    def _candidates(self) -> Iterable[Candidate]:
        catalogue, in_use, retained = self._store.writer.catalogue, self._in_use(), read_kept_images(self._pinned_file)
        origins = catalogue.references.origins
        for image_id, manifests in _by_id(catalogue).items():
            names = sorted(name for names in manifests.values() for name in names)
            pinned = [parse_reference(name) for name in names if "@" in name]
            sources = {f"{ref.name}@{ref.digest}" for ref in pinned}
            sources.update(source for digest in manifests for source in origins.of(digest).digests)
            reason = next(
                filter(None, (image_retention_reason(digest, [*names, *sources], retained) for digest in manifests)), ""
            )
            needed_by = "the cluster" if reason == FOR_THE_CLUSTER else reason and f"a {reason}"
            refusals = [self._refusal_of(source) for source in sorted(sources)]
            use_times = [max(origin.tagged_at, origin.used_at) for origin in map(origins.of, manifests)]
            yield Candidate(
                image_id,
                catalogue.info(next(iter(manifests))).chains,
                repositories=tuple(parse_reference(name).name for name in names),
                sources=tuple(sorted(sources)),
                used_at=max(self._used_at.get(image_id, 0.0), *use_times),
                needed_by="a container" if image_id in in_use else needed_by,
                # Until the managers have reported which images they need here, any copy might be one of them.
                is_copy=bool(retained) and len(pinned) == len(names) and all(origins.of(d).is_copy for d in manifests),
                refusal=refusals[0] if refusals and all(refusals) else "",
            )

    async def _build_cache_candidate(self) -> Candidate:
        """Return the layers of running builds and of the build cache, as one pseudo-image."""
        holds = self._store.writer.holds
        stacks = await run_to_completion(lambda: {step.stack for _, step, _ in holds.all() if step}, takes_long=True)
        stacks.update(stack for step in holds.active.values() for stack in step)
        return Candidate("", tuple({chain for stack in stacks for chain in chain_ids(stack)}), needed_by="a build")

    async def _sizes(self) -> Mapping[str, int]:
        catalogue = self._store.writer.catalogue
        return await catalogue.layer_sizes([catalogue.info(digest) for digest in catalogue.references.digests()])


def _by_id(catalogue: Catalogue) -> dict[str, dict[str, list[str]]]:
    """Return each image's names by manifest: it may have come from both a registry and an archive."""
    images = defaultdict[str, dict[str, list[str]]](dict)
    for digest, names in catalogue.references.by_digest().items():
        images[catalogue.info(digest).summary.id][digest] = names
    return images
