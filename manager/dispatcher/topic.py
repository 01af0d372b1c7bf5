"""One network, or the mesh, as it is now and as it has changed of late: the news for whoever is behind (pure).

Versions are this leader's own and never travel. News come in pieces of bounded size, and all who are equally far behind
get the same pieces, so each is encoded once. What is in a topic is network_table.py's matter.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

from pyswarm.manager.dispatcher.networks import TaskEndpoint
from pyswarm.proto.model.network_views import (
    Endpoint,
    MeshNews,
    NetworkNews,
    NetworkService,
    NetworkSettings,
    Peer,
    Share,
)

Entry = TaskEndpoint | Endpoint | NetworkService | Peer | Share

Key = str | int | tuple[str] | tuple[str, int, int]
"""What an entry is known by, each kind by a type of its own: an endpoint by its address, a peer by its number, a
service by its id in a tuple, a share by protocol, port and node. So the many endpoints need no object for a key."""

_MEMBERS: Final = {
    TaskEndpoint: "endpoints",
    Endpoint: "endpoints",
    NetworkService: "services",
    Peer: "peers",
    Share: "shares",
}
"""The member of the news that an entry travels in."""

ENTRIES_IN_A_PIECE: Final = 200
"""A millisecond to encode. Each alias counts as an entry, but one entry is never divided."""

CHANGES_KEPT_MIN: Final = 64
"""So many changes are remembered, and one more for each entry: who is further behind is better told the whole."""

WHOLE_KEPT_SHARE: Final = 4
"""A whole that was told is told again, with the changes since, while it has so many times as many entries as those."""


class Piece:
    """Some news, for all the nodes that need them."""

    __slots__ = ("_encoded", "news")

    def __init__(self, news: Callable[[], NetworkNews | MeshNews]) -> None:
        """`news` makes them when they are needed: they take more memory than what they are made of, or encoded to."""
        self.news = news
        self._encoded: bytes | None = None

    def encoded(self, encode: Callable[[NetworkNews | MeshNews], bytes]) -> bytes:
        """Return what `encode` makes of the news; it is asked once."""
        if self._encoded is None:
            self._encoded = encode(self.news())
        return self._encoded


class Topic:
    """Without `settings` it is the mesh."""

    def __init__(self, id: str, settings: NetworkSettings | None) -> None:
        self.id = id
        self.settings = settings
        self.version = 0
        self.hearers: set[str] = set()
        """The nodes that are to know of it."""
        self.up_to_date: set[str] = set()
        """The nodes that were told of the last change: the others will look anyway, and need not be woken."""
        self._entries: dict[Key, Entry] = {}
        self._changed: deque[Key] = deque()
        self._differences: dict[int, tuple[Piece, ...]] = {}
        """What leads to the present version, by the version that it leads from."""
        self._whole: tuple[int, tuple[Piece, ...]] | None = None
        self._was_whole_asked_for = False

    def get(self, key: Key) -> Entry | None:
        return self._entries.get(key)

    def put(self, key: Key, entry: Entry | None) -> bool:
        """Have `entry` under `key`, or nothing; return whether that is a change."""
        if self._entries.get(key) == entry:
            return False
        if entry is None:
            del self._entries[key]
        else:
            self._entries[key] = entry
        self.version += 1
        self._changed.append(key)
        while len(self._changed) > CHANGES_KEPT_MIN + len(self._entries):
            self._changed.popleft()
        self._differences.clear()
        if self._whole is not None and (self.version - self._whole[0]) * WHOLE_KEPT_SHARE > len(self._entries):
            self._whole = None
        return True

    def resettle(self, settings: NetworkSettings) -> None:
        """Have other settings. They travel with a whole alone, so all are told the whole."""
        self.settings = settings
        self.version += 1
        self._changed.clear()
        self._differences.clear()
        self._whole = None

    def whole(self) -> tuple[Piece, ...]:
        """Return the news for a node that knows nothing of the topic. They are to be taken in one step."""
        if self._whole is None:
            self._whole = (self.version, tuple(self._pieces(self._entries, is_whole=True)))
        self._was_whole_asked_for = True
        version, pieces = self._whole
        return pieces + self.since(version)

    def forget_unasked(self) -> None:
        """Let go of the whole, unless it was asked for since the last call."""
        if not self._was_whole_asked_for:
            self._whole = None
        self._was_whole_asked_for = False

    def since(self, version: int) -> tuple[Piece, ...]:
        """Return the news for a node that knows the topic as it was at `version`."""
        behind = self.version - version
        if not behind:
            return ()
        if behind > len(self._changed):
            return self.whole()
        if version not in self._differences:
            keys = dict.fromkeys(islice(reversed(self._changed), behind))
            self._differences[version] = tuple(self._pieces(keys, is_whole=False))
        return self._differences[version]

    def _pieces(self, keys: Iterable[Key], *, is_whole: bool) -> Iterator[Piece]:
        members: dict[str, list[Any]] = {}
        size = 0
        for key in keys:
            if size >= ENTRIES_IN_A_PIECE:
                yield self._piece(members, is_whole=is_whole)
                members, size, is_whole = {}, 0, False
            entry = self._entries.get(key)
            member, value = (_MEMBERS[type(entry)], entry) if entry is not None else _gone(key)
            members.setdefault(member, []).append(value)
            size += 1 + len(getattr(entry, "aliases", ()))
        yield self._piece(members, is_whole=is_whole)

    def _piece(self, members: dict[str, list[Any]], *, is_whole: bool) -> Piece:
        return Piece(partial(_news, self.id, self.settings, members, is_whole=is_whole))


def _news(
    id: str, settings: NetworkSettings | None, members: dict[str, list[Any]], *, is_whole: bool
) -> NetworkNews | MeshNews:
    told: dict[str, Any] = {
        member: tuple([value.as_told() if isinstance(value, TaskEndpoint) else value for value in values])
        for member, values in members.items()
    }
    if settings is None:
        return MeshNews(is_whole, **told)
    return NetworkNews(id, settings if is_whole else None, **told)


def _gone(key: Key) -> tuple[str, object]:
    """Return the member of the news that says that an entry is gone, and what it says there."""
    if isinstance(key, str):
        return "gone_endpoints", key
    if isinstance(key, int):
        return "gone_peers", key
    return ("gone_services", key[0]) if len(key) == 1 else ("shares", Share(*key))
