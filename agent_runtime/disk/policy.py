"""Image garbage collection policy: which images to remove from a full disk, and why the others stay. Pure.

Only images that can be fetched again are removed: either the cluster delivered the image for a task, or its registry
confirms just beforehand that it has this exact image. `collector.py` carries out the decisions.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec import Struct

UNUSED_SECONDS = 3600.0
"""An image pulled or run this recently is likely to be needed again, for example by the next step of a script."""
SLACK_PERCENT = 5
"""Usage is reduced to this many points below the threshold, so that not every pull evicts another image."""


class Candidate(Struct, frozen=True):
    """An image considered for removal. `needed_by` is, for example, "a container". `sources` are its REPOSITORY@DIGEST
    names in registries. `is_copy`: it was fetched for a task and never tagged here. `refusal`: why its registry did not
    confirm it.
    """

    id: str
    chains: tuple[str, ...]
    repositories: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    used_at: float = 0.0
    needed_by: str = ""
    is_copy: bool = False
    refusal: str = ""


class DiskUsage(Struct, frozen=True):
    """Usage of a file system, as `df` counts it: blocks reserved for root are neither used nor free."""

    used_bytes: int
    free_bytes: int

    def above(self, percent: int) -> int:
        """Return by how many bytes usage exceeds `percent` of the total."""
        return max(0, self.used_bytes - (self.used_bytes + self.free_bytes) * percent // 100)


class Eviction(Struct, frozen=True):
    """`freed_bytes` is the number of bytes freed by removing the image, once those before it are removed."""

    image: Candidate
    freed_bytes: int


def retention_reason(image: Candidate, *, now: float) -> str:
    """Return why an image must stay, or "" if it may be removed."""
    if image.needed_by:
        return f"needed by {image.needed_by}"
    if not image.is_copy:
        if not image.sources:
            return "no registry is known to have it"
        if not {source.partition("@")[0] for source in image.sources}.issuperset(image.repositories):
            return "has a name that no registry knows"
        if image.refusal:
            return image.refusal
    return "used within the last hour" if now - image.used_at < UNUSED_SECONDS else ""


def eviction_order(images: Sequence[Candidate], layer_bytes: Mapping[str, int], *, now: float) -> list[Eviction]:
    """Return the removable images, least recently used first.

    An image whose layers all belong to images that stay is left out, since removing it would free nothing.
    """
    removable, retained = [], set[str]()
    for image in images:
        if retention_reason(image, now=now):
            retained.update(image.chains)
        else:
            removable.append(image)
    users = Counter(chain for image in removable for chain in image.chains)
    evictions = []
    for image in sorted(removable, key=lambda candidate: (candidate.used_at, candidate.id)):
        if freeable := [chain for chain in image.chains if chain not in retained]:
            users.subtract(freeable)
            evictions.append(Eviction(image, sum(layer_bytes.get(chain, 0) for chain in freeable if not users[chain])))
    return evictions


def bytes_to_free(disk: DiskUsage, threshold_percent: int) -> int:
    """Return how many bytes must be freed. A threshold of 0 disables collection."""
    return (
        disk.above(max(0, threshold_percent - SLACK_PERCENT))
        if threshold_percent and disk.above(threshold_percent)
        else 0
    )


def select_evictions(evictions: Sequence[Eviction], target_bytes: int) -> list[Eviction]:
    """Return the shortest prefix that frees `target_bytes`, or all evictions if they do not suffice."""
    selected = []
    for eviction in evictions:
        if target_bytes <= 0:
            break
        selected.append(eviction)
        target_bytes -= eviction.freed_bytes
    return selected
