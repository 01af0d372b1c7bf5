"""Describe a set of kept files, and decide which sets are spare (pure)."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from pyswarm.common.rules.storage import kept_files
from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet

SPARE_SETS_MAX: Final = 200
BLOCK_BYTES: Final = 4096


class KeptReason(Enum):
    CONFLICT = kept_files.CONFLICT
    """The program's version of a file that a deploy replaced."""
    DISCARDED = kept_files.DISCARDED
    """What a program wrote into the private copy of a task that has ended."""
    ABANDONED = kept_files.ABANDONED
    """What a program wrote into its container's layer, which no later task got although nobody asked for that."""
    TEMPORARY = kept_files.TEMPORARY
    """The part of such files that looks temporary or generated."""
    DELETED = kept_files.DELETED
    """A file that a deploy deleted."""
    REPLACED = kept_files.REPLACED
    """A file that a deploy replaced, and that git does not track or a program wrote first."""
    EDITED = kept_files.EDITED
    """The earlier version of a file that git tracks."""
    BULK = kept_files.BULK
    """The large part of what a deploy deleted or replaced, such as a build's output."""
    SHIPPED = kept_files.SHIPPED
    """The small untracked files in an image mount of a task that has ended."""


_DISK_SHARES: Final = {
    KeptReason.EDITED: 0.02,
    KeptReason.BULK: 0.05,
    KeptReason.DISCARDED: 0.1,
    KeptReason.ABANDONED: 0.1,
    KeptReason.TEMPORARY: 0.02,
}
"""Only sets with these reasons are deleted early. Each reason has its own quota, and so displaces no other."""


class KeptOrigin(Struct, frozen=True, kw_only=True):
    """`service` is the service's full name, and `target` the mount's path in the container."""

    stack: str
    service: str
    task_id: str
    target: str
    volume: str = ""
    reason: KeptReason


class KeptSet(Struct, frozen=True, kw_only=True):
    """`paths` are the first few of `count` files. `run_seconds` is how long the task of a private copy ran, or for
    how long the oldest file of a merged folder had been there.
    """

    id: str
    origin: KeptOrigin
    kept_at: float
    paths: tuple[str, ...]
    count: int
    size_bytes: int
    run_seconds: float = 0.0

    @property
    def expires_at(self) -> float:
        return self.kept_at + kept_files.RETENTION_DAYS * 86400

    @property
    def disk_bytes(self) -> int:
        """An estimate in which empty files are not free."""
        return self.size_bytes + (self.count + 2) * BLOCK_BYTES

    @property
    def mount(self) -> tuple[str, str, str]:
        return self.origin.stack, self.origin.service, self.origin.target

    def to_message(self) -> KeptFileSet:
        message = KeptFileSet(
            **asdict(self.origin) | {"reason": self.origin.reason.value},
            id=self.id,
            kept_at=self.kept_at,
            expires_at=self.expires_at,
            paths=self.paths,
            count=self.count,
            size_bytes=self.size_bytes,
            run_seconds=self.run_seconds,
        )
        if message.reason not in kept_files.ALERTING_REASONS:
            message.task_id, message.quiet_task_id = "", message.task_id
        return message


def origin_of(labels: Mapping[str, str], target: str, reason: KeptReason, *, volume: str = "") -> KeptOrigin:
    """`labels` are the container's."""
    stack, service, task_id = (labels.get(key, "") for key in (STACK_LABEL, "pyswarm.service.name", TASK_LABEL))
    return KeptOrigin(stack=stack, service=service, task_id=task_id, target=target, volume=volume, reason=reason)


def sets_over_quota(sets: Sequence[KeptSet], *, disk_bytes: int) -> list[KeptSet]:
    """Return the spare sets to delete at once, so that neither a crash loop nor many deploys can fill the disk."""
    return [kept for reason, share in _DISK_SHARES.items() for kept in _evict(sets, reason, disk_bytes * share)]


def spare_sets(sets: Sequence[KeptSet]) -> list[KeptSet]:
    """Return the sets that may be deleted early, in the order in which they go."""
    return sets_over_quota(sets, disk_bytes=0)


def _evict(sets: Sequence[KeptSet], reason: KeptReason, budget_bytes: float) -> list[KeptSet]:
    """Each mount keeps its newest set and that of its longest run; the others, and all temporary files, are spare.

    The mount that uses the most loses its shortest run first, so a crash loop or a series of deploys displaces neither
    what was there before it began nor the files of other services.
    """
    by_mount: defaultdict[tuple[str, str, str], list[KeptSet]] = defaultdict(list)
    for kept in sorted(sets, key=lambda kept: kept.kept_at):
        if kept.origin.reason is reason:
            by_mount[kept.mount].append(kept)
    spares = [_spare_sets(group) for group in by_mount.values()]
    used_bytes = sum(map(_disk_bytes, spares))
    evicted = []
    while used_bytes > budget_bytes or sum(map(len, spares)) > SPARE_SETS_MAX:
        evicted.append(max(spares, key=_disk_bytes if used_bytes > budget_bytes else len).pop())
        used_bytes -= evicted[-1].disk_bytes
    return evicted


def _spare_sets(oldest_first: Sequence[KeptSet]) -> list[KeptSet]:
    """Return the sets of one mount that may be evicted, with the shortest run last."""
    longest_first = sorted(oldest_first, key=lambda kept: -kept.run_seconds)
    if oldest_first[0].origin.reason is KeptReason.TEMPORARY:
        return longest_first
    return [kept for kept in longest_first[1:] if kept is not oldest_first[-1]]


def _disk_bytes(sets: Sequence[KeptSet]) -> int:
    return sum(kept.disk_bytes for kept in sets)
