"""State hash checkpoints, and their comparison between managers to detect corruption (pure).

Every manager applies the same entries, so their digests are equal at each version. A mismatch means a nondeterministic
apply, a lossy restore or faulty memory. Checkpoints are taken at fixed version intervals, more often than snapshots, so
that whatever enters a snapshot has been compared. manager/member/corruption_check.py fetches the other managers'
checkpoints.
"""

from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

CHECKPOINT_VERSIONS: Final = 1_000
CHECKPOINTS_MAX: Final = 64
"""A lagging manager can be compared as long as it is at most this many checkpoints behind."""


class Checkpoint(Struct, frozen=True):
    version: int
    digest: str
    form: str = ""
    """The hash of the schema and digest algorithm (digest.py). Digests are only comparable if this is equal."""


class Checkpoints:
    """The latest checkpoints of one manager, oldest first."""

    def __init__(self) -> None:
        self._checkpoints: deque[Checkpoint] = deque(maxlen=CHECKPOINTS_MAX)

    def is_due(self, old_version: int, new_version: int) -> bool:
        """Whether every manager takes a checkpoint after the step from one version to the next."""
        return old_version // CHECKPOINT_VERSIONS != new_version // CHECKPOINT_VERSIONS

    def add(self, checkpoint: Checkpoint) -> None:
        self._checkpoints.append(checkpoint)

    def clear(self) -> None:
        self._checkpoints.clear()

    def __iter__(self) -> Iterator[Checkpoint]:
        return iter(tuple(self._checkpoints))


class Disagreement(Struct, frozen=True):
    version: int
    differing: tuple[str, ...]
    """Node ids of the managers whose state at `version` differs from ours."""
    is_outvoted: bool
    """Whether a majority of all managers agrees on a different state, which means that ours is wrong."""


def find_disagreement(
    local: Sequence[Checkpoint], others: Mapping[str, Sequence[Checkpoint]], *, managers: int
) -> Disagreement | None:
    """Compare at every version that others have reached too; return the newest at which a manager differs.

    `others` maps node ids to checkpoints. Returns None if no difference is known. During a rolling upgrade, each
    manager is compared only with those that have the same schema hash.
    """
    by_node = {node: {(c.version, c.form): c.digest for c in checkpoints} for node, checkpoints in others.items()}
    for checkpoint in sorted(local, key=lambda c: c.version, reverse=True):
        key = (checkpoint.version, checkpoint.form)
        peer_digests = {node: digests[key] for node, digests in by_node.items() if key in digests}
        differing = tuple(sorted(node for node, digest in peer_digests.items() if digest != checkpoint.digest))
        if differing:
            votes = Counter(peer_digests[node] for node in differing)
            return Disagreement(checkpoint.version, differing, is_outvoted=max(votes.values()) > managers // 2)
    return None
