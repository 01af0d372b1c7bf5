"""The current state and recent changes of one network or the mesh, as updates for nodes that are behind (pure).

Versions are local to this leader and are never sent. Updates come in chunks of bounded size. The changes between two
reads form one step, and a node gets the steps that it has missed. Those are merged in aligned blocks of 4, 16, 64...
steps, so that a node that is n steps behind gets O(log n) chunks, and all nodes share them whenever they read.
network_table.py decides what a topic contains.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from operator import attrgetter
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.networks.views import TaskEndpoint
from pyswarm.proto.codec.digests import digest_of
from pyswarm.proto.model.network_views import (
    Endpoint,
    MeshViewUpdate,
    NetworkService,
    NetworkSettings,
    NetworkViewUpdate,
    Peer,
    Share,
)

Entry = TaskEndpoint | Endpoint | NetworkService | Peer | Share

Key = str | int | tuple[str] | tuple[str, int, int]
"""The key of an entry. Each kind has a distinct key type: an endpoint's address, a peer's number, a service's id in a
tuple, and a share's protocol, port and node. The many endpoints thus need no extra key object.
"""

_FIELDS: Final = {
    TaskEndpoint: "endpoints",
    Endpoint: "endpoints",
    NetworkService: "services",
    Peer: "peers",
    Share: "shares",
}
"""The field of the update that carries each kind of entry."""

ENTRIES_PER_CHUNK: Final = 200
"""A chunk of this size takes about a millisecond to encode. Each alias counts as an entry; no entry is split."""

CHANGES_KEPT_MIN: Final = 64
"""The history holds this many changes plus one per entry. A node that is further behind gets the full state."""

FULL_STATE_REUSE_RATIO: Final = 4
"""A cached full state is reused, followed by the later changes, while entries outnumber those changes by this ratio."""

MERGE_FACTOR: Final = 4
"""How many blocks merge into a larger block. A smaller factor means fewer chunks, but more re-encoding."""


class Chunk:
    """Part of an update, shared by all the nodes that need it."""

    __slots__ = ("_encoded", "build_update")

    def __init__(self, build_update: Callable[[], NetworkViewUpdate | MeshViewUpdate]) -> None:
        """The update is built on demand, because it takes more memory than its inputs or its encoding."""
        self.build_update = build_update
        self._encoded: bytes | None = None

    @property
    def is_encoded(self) -> bool:
        return self._encoded is not None

    def encoded(self, encode: Callable[[NetworkViewUpdate | MeshViewUpdate], bytes]) -> bytes:
        """Return the encoded update. `encode` is called only once."""
        if self._encoded is None:
            self._encoded = encode(self.build_update())
        return self._encoded


class _Step(NamedTuple):
    """The changes from `version`, whose content had `digest`, to the next version at which the topic was read."""

    version: int
    digest: int
    before: dict[Key, Entry | None]
    after: dict[Key, Entry | None]
    blocks: dict[int, tuple[Chunk, ...]]
    """The chunks of the blocks that begin with this step, by their number of steps."""


_VERSION: Final = attrgetter("version")


class Topic:
    """The topic of one network or, without `settings`, of the mesh."""

    def __init__(self, id: str, settings: NetworkSettings | None) -> None:
        self.id = id
        self.settings = settings
        self.version = 0
        self.subscribers: set[str] = set()
        """The nodes that must know this topic."""
        self.up_to_date: set[str] = set()
        """The nodes that were sent the last change. The others will check anyway and need not be woken."""
        self._entries: dict[Key, Entry] = {}
        self._changed: dict[Key, Entry | None] = {}
        """The previous values of the entries that have changed since `_read_at`, the version of the last read."""
        self._read_at = 0
        self._digest = digest_of(settings)
        """The digest of the content at `_read_at`."""
        self._steps: list[_Step] = []
        self._dropped_steps = 0
        """Blocks are aligned by a step's absolute position, which counts evicted steps too."""
        self._changes_in_steps = 0
        self._recent_from = 0
        """The steps before this version existed when `evict_unused` was last called."""
        self._full_state: tuple[int, tuple[Chunk, ...]] | None = None
        self._was_full_state_read = False

    @property
    def digest(self) -> int:
        """A hash of the settings and entries. It is the same on every leader."""
        self.end_step()
        return self._digest

    def get(self, key: Key) -> Entry | None:
        return self._entries.get(key)

    def put(self, key: Key, entry: Entry | None) -> bool:
        """Set or, with None, delete the entry under `key`; return whether that is a change."""
        if (before := self._entries.get(key)) == entry:
            return False
        if entry is None:
            del self._entries[key]
        else:
            self._entries[key] = entry
        self.version += 1
        self._changed.setdefault(key, before)
        while self._changes_in_steps + len(self._changed) > CHANGES_KEPT_MIN + len(self._entries):
            if self._steps:
                self._drop_step()
            else:
                self._forget_changes()
        cached = self._full_state
        if cached is not None and (self.version - cached[0]) * FULL_STATE_REUSE_RATIO > len(self._entries):
            self._full_state = None
        return True

    def set_settings(self, settings: NetworkSettings) -> None:
        """Change the settings. Only the full state carries them, so all nodes are sent the full state."""
        self._digest ^= digest_of(self.settings) ^ digest_of(settings)
        self.settings = settings
        self.version += 1
        self._forget_changes()

    def full_state(self) -> tuple[Chunk, ...]:
        """Return the chunks for a node that knows nothing of the topic. The node must apply them atomically."""
        self.end_step()
        if self._full_state is None or self._full_state[0] < self._oldest_version:
            self._full_state = (self.version, tuple(self._chunks({}, self._entries, is_whole=True)))
        self._was_full_state_read = True
        version, chunks = self._full_state
        return chunks + self.since(version)

    def evict_unused(self) -> None:
        """Drop the cached full state unless it was read since the last call, and the steps from before that call."""
        if not self._was_full_state_read:
            self._full_state = None
        self._was_full_state_read = False
        while self._steps and self._steps[0].version < self._recent_from:
            self._drop_step()
        self._recent_from = self._read_at

    def since(self, version: int) -> tuple[Chunk, ...]:
        """Return the chunks for a node that was last sent the topic at `version`."""
        if version == self.version:
            return ()
        if version < self._oldest_version:
            return self.full_state()
        self.end_step()
        return self._from_step(bisect_left(self._steps, version, key=_VERSION))

    def since_digest(self, digest: int) -> tuple[Chunk, ...]:
        """Return the chunks for a node whose content has this digest, from whichever leader it got it."""
        if digest == self.digest:
            return ()
        for index in reversed(range(len(self._steps))):
            if self._steps[index].digest == digest:
                return self._from_step(index)
        return self.full_state()

    def end_step(self) -> None:
        """Record a checkpoint of the current content, from which a node can resume."""
        if not self._changed:
            return
        after = {key: self._entries.get(key) for key in self._changed}
        self._steps.append(_Step(self._read_at, self._digest, self._changed, after, {}))
        for entry in (*self._changed.values(), *after.values()):
            if entry is not None:
                self._digest ^= digest_of((_FIELDS[type(entry)], entry))
        self._changes_in_steps += len(after)
        self._changed, self._read_at = {}, self.version

    @property
    def _oldest_version(self) -> int:
        return self._steps[0].version if self._steps else self._read_at

    def _from_step(self, index: int) -> tuple[Chunk, ...]:
        """Return the chunks of the largest aligned blocks that cover the steps from `index` on."""
        chunks: list[Chunk] = []
        while (remaining := len(self._steps) - index) > 0:
            position, size = self._dropped_steps + index, 1
            while (larger := size * MERGE_FACTOR) <= remaining and not position % larger:
                size = larger
            blocks = self._steps[index].blocks
            if size not in blocks:
                blocks[size] = self._merged(self._steps[index : index + size])
            chunks += blocks[size]
            index += size
        return tuple(chunks)

    def _merged(self, steps: list[_Step]) -> tuple[Chunk, ...]:
        before: dict[Key, Entry | None] = {}
        after: dict[Key, Entry | None] = {}
        for earlier, later in zip(reversed(steps), steps, strict=True):
            before |= earlier.before
            after |= later.after
        return tuple(self._chunks(before, after, is_whole=False))

    def _drop_step(self) -> None:
        self._changes_in_steps -= len(self._steps.pop(0).after)
        self._dropped_steps += 1

    def _forget_changes(self) -> None:
        self.end_step()
        self._steps.clear()
        self._changes_in_steps, self._read_at = 0, self.version

    def _chunks(
        self, before: Mapping[Key, Entry | None], after: Mapping[Key, Entry | None], *, is_whole: bool
    ) -> Iterator[Chunk]:
        """Yield the update that gives the values in `after` to nodes that have those in `before`."""
        fields: dict[str, list[Any]] = {}
        size = 0
        for key, entry in after.items():
            if (old_entry := before.get(key)) == entry:
                continue
            if size >= ENTRIES_PER_CHUNK:
                yield self._chunk(fields, is_whole=is_whole)
                fields, size, is_whole = {}, 0, False
            field_name, value = _changed_to(entry, old_entry) if entry is not None else _removal(key)
            fields.setdefault(field_name, []).append(value)
            size += 1 + len(getattr(entry, "aliases", ()))
        if fields or is_whole:
            yield self._chunk(fields, is_whole=is_whole)

    def _chunk(self, fields: dict[str, list[Any]], *, is_whole: bool) -> Chunk:
        return Chunk(partial(_build_update, self.id, self.settings, fields, is_whole=is_whole))


def _build_update(
    id: str, settings: NetworkSettings | None, fields: dict[str, list[Any]], *, is_whole: bool
) -> NetworkViewUpdate | MeshViewUpdate:
    arguments: dict[str, Any] = {
        field_name: tuple([value.to_endpoint() if isinstance(value, TaskEndpoint) else value for value in values])
        for field_name, values in fields.items()
    }
    if settings is None:
        return MeshViewUpdate(is_whole, **arguments)
    return NetworkViewUpdate(id, settings if is_whole else None, **arguments)


def _changed_to(entry: Entry, before: Entry | None) -> tuple[str, object]:
    """Return the update field that carries a changed entry, and its value.

    Half of all changes are a task starting or ceasing to serve, and its address is a tenth of the size of its endpoint.
    """
    if before and isinstance(entry, TaskEndpoint) and before == replace(entry, is_serving=not entry.is_serving):
        return ("serving" if entry.is_serving else "leaving"), entry.address
    return _FIELDS[type(entry)], entry


def _removal(key: Key) -> tuple[str, object]:
    """Return the update field that carries the removal of an entry, and its value."""
    if isinstance(key, str):
        return "gone_endpoints", key
    if isinstance(key, int):
        return "gone_peers", key
    return ("gone_services", key[0]) if len(key) == 1 else ("shares", Share(*key))
