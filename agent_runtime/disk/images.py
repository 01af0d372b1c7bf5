"""A node's images as items of the disk policy: which of them can be fetched again, and who still needs them."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.disk.policy import Item, Kind
from pyswarm.agent_runtime.image.catalogue import Catalogue
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.clock import Clock
from pyswarm.common.node.kept_images import read_kept_images
from pyswarm.common.rules.image_retention import FOR_THE_CLUSTER, image_retention_reason
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import NotFound, PermissionDenied, SwarmError

_REGISTRY_TIMEOUT_SECONDS = 20.0
_RECHECK_SECONDS = 3600.0
"""How long to wait before asking a registry again after it failed to confirm that it has an image."""


class NodeImages:
    """`kept_file` is the agent's list of the images that the cluster needs on this node."""

    def __init__(self, store: ImageStore, inventory: Inventory, kept_file: Path, clock: Clock) -> None:
        self.store = store
        self._inventory = inventory
        self._kept_file = kept_file
        self._clock = clock
        self._refusals: dict[str, tuple[float, str]] = {}
        """Time and reason, keyed by REPOSITORY@DIGEST, or by the name of a registry that did not answer."""

    def record_needs(self) -> None:
        """Count the cluster's needs as uses, so that an age limit starts only when the need ends."""
        retained = read_kept_images(self._kept_file) or {}
        for image_id, manifests in _by_id(self.store.writer.catalogue).items():
            if self._need(manifests, retained):
                self._inventory.record_image_use(image_id)

    def record_use(self) -> None:
        """Store which images are in use, so that the next daemon knows it too."""
        catalogue, now, used_at = self.store.writer.catalogue, self._clock.now(), self._inventory.image_used_at
        ids = {digest: catalogue.info(digest).summary.id for digest in catalogue.references.digests()}
        used_at |= dict.fromkeys(self._in_use(), now)
        for removed_id in used_at.keys() - ids.values():
            del used_at[removed_id]
        catalogue.references.origins.used({digest: used_at[id] for digest, id in ids.items() if id in used_at})
        cutoff = self._clock.monotonic() - _RECHECK_SECONDS
        self._refusals = {key: refusal for key, refusal in self._refusals.items() if refusal[0] > cutoff}

    def items(self, *, confirms_copies: bool) -> Iterator[Item]:
        """With `confirms_copies`, a task's copy stays if its registry has failed to confirm that it has the image."""
        catalogue, in_use, retained = self.store.writer.catalogue, self._in_use(), read_kept_images(self._kept_file)
        for image_id, manifests in _by_id(catalogue).items():
            names = sorted(name for names in manifests.values() for name in names)
            origins = [catalogue.references.origins.of(digest) for digest in manifests]
            sources = self._sources(manifests)
            # Until the managers have reported which images they need here, any copy might be one of them.
            if retained is None or not all("@" in name for name in names) or not all(o.is_copy for o in origins):
                kind, reason = Kind.PULLED_IMAGE, self._why_irreplaceable(names, sources)
            else:
                kind = Kind.TASK_COPY if sources else Kind.CLUSTER_COPY
                refusal = self._refusal_by_all(sources) if confirms_copies else ""
                reason = refusal and f"{refusal}; leaves only if space is needed"
            if need := "container" if image_id in in_use else self._need(manifests, retained or {}):
                reason = "needed by the cluster" if need == FOR_THE_CLUSTER else f"needed by a {need}"
            use_times = [max(origin.tagged_at, origin.used_at) for origin in origins]
            used_at = max(self._inventory.image_used_at.get(image_id, 0.0), *use_times)
            yield Item(kind, image_id, catalogue.info(next(iter(manifests))).chains, used_at, reason)

    async def layer_bytes(self) -> Mapping[str, int]:
        catalogue = self.store.writer.catalogue
        return await catalogue.layer_sizes([catalogue.info(digest) for digest in catalogue.references.digests()])

    async def confirm(self, items: Iterable[Item]) -> bool:
        """Return whether registries have all these images. One that none has gets a `keep_reason` for an hour."""
        images = _by_id(self.store.writer.catalogue)
        return all([await self._is_in_registry(self._sources(images.get(item.id, {}))) for item in items])

    async def remove(self, items: Iterable[Item]) -> set[str]:
        """Remove the images that were not used or tagged meanwhile, and return their ids. Raises ResourceExhausted."""
        ids = {item.id for item in set(self.items(confirms_copies=False)).intersection(items)}
        await self.store.remove_all(ids)
        for image_id in sorted(ids):
            self._inventory.events.emit_for("image", "delete", image_id, {"name": image_id})
        return ids

    def _in_use(self) -> set[str]:
        return {image_id for entry in self._inventory for image_id in entry.record.created.image_ids}

    def _need(self, manifests: Mapping[str, Sequence[str]], retained: Mapping[str, str]) -> str:
        origins = self.store.writer.catalogue.references.origins
        needs = (image_retention_reason(d, [*manifests[d], *origins.of(d).digests], retained) for d in manifests)
        return next(filter(None, needs), "")

    def _sources(self, manifests: Mapping[str, Sequence[str]]) -> list[str]:
        """Return an image's REPOSITORY@DIGEST names in registries. A copy of a cluster image has none."""
        sources: set[str] = set()
        for digest, names in manifests.items():
            origin = self.store.writer.catalogue.references.origins.of(digest)
            pinned = [parse_reference(name) for name in names if "@" in name and not origin.is_copy]
            sources.update(f"{reference.name}@{reference.digest}" for reference in pinned)
            sources.update(() if origin.is_private else origin.digests)
        return sorted(sources)

    def _why_irreplaceable(self, names: Sequence[str], sources: Sequence[str]) -> str:
        if not sources:
            return "no registry is known to have it"
        if not {source.partition("@")[0] for source in sources}.issuperset(parse_reference(n).name for n in names):
            return "has a name that no registry knows"
        return self._refusal_by_all(sources)

    def _refusal_by_all(self, sources: Sequence[str]) -> str:
        refusals = list(map(self._refusal_of, sources))
        return refusals[0] if refusals and all(refusals) else ""

    async def _is_in_registry(self, sources: Sequence[str]) -> bool:
        for source in sources:
            if self._refusal_of(source):
                continue
            registry, now = parse_reference(source).registry, self._clock.monotonic()
            try:
                async with asyncio.timeout(_REGISTRY_TIMEOUT_SECONDS):
                    await self.store.check_in_registry(source)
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


def _by_id(catalogue: Catalogue) -> dict[str, dict[str, list[str]]]:
    """Return each image's names by manifest: it may have come from both a registry and an archive."""
    images = defaultdict[str, dict[str, list[str]]](dict)
    for digest, names in catalogue.references.by_digest().items():
        images[catalogue.info(digest).summary.id][digest] = names
    return images
