"""Peer-to-peer image distribution: a tree that decides from which peers each node fetches an image (pure).

Nodes join the tree in the order in which they are sent the image's assignment. Nodes that have the image are the roots;
if there is none, the first node pulls from the registry. A node serves two readers at a time: with only one, the
slowest node would set the pace for all behind it. A source either has the image or joined before its reader, so there
are no wait cycles. Each step takes constant time.
"""

from collections import OrderedDict
from dataclasses import dataclass
from itertools import islice
from typing import Final

SERVED_AT_ONCE: Final = 2
SOURCES_MAX: Final = 3


@dataclass(slots=True, eq=False)
class _Member:
    node_id: str
    serves: bool
    has_image: bool = False
    is_gone: bool = False
    readers: int = 0
    parent: "_Member | None" = None
    earlier: tuple["_Member", ...] = ()
    """Fallback sources for as long as no node has the image."""


class SourceTree:
    """The distribution tree of one image on one architecture. `serves` is true if a node shares images with peers."""

    def __init__(self) -> None:
        self._members: dict[str, _Member] = {}
        self._holders: OrderedDict[str, _Member] = OrderedDict()
        """Nodes that serve and have the image. The one most recently used as a fallback is last."""
        self._free_holders: OrderedDict[str, _Member] = OrderedDict()
        self._free_fetchers: OrderedDict[str, _Member] = OrderedDict()
        self._latest: _Member | None = None

    def __len__(self) -> int:
        return len(self._members)

    def has_it(self, node_id: str) -> bool:
        return node_id in self._holders

    def add_holder(self, node_id: str, *, serves: bool) -> None:
        member = self._members.get(node_id) or self._members.setdefault(node_id, _Member(node_id, serves))
        if not member.has_image:
            member.has_image, member.earlier = True, ()
            self._attach(member, None)
            self._free_fetchers.pop(node_id, None)
            if member.serves:
                self._holders[node_id] = member
            self._update_availability(member)

    def assign_sources(self, node_id: str, *, serves: bool) -> tuple[str, ...]:
        """Return the peers to fetch the image from, in order. A later call replaces peers that are gone."""
        member = self._members.get(node_id)
        if member is None or member.has_image:
            self.leave(node_id)
            member = self._members[node_id] = _Member(node_id, serves)
            parent = next(iter(self._free_holders.values() or self._free_fetchers.values()), None)
            member.earlier = tuple(filter(None, (parent and parent.parent, self._latest)))
            self._attach(member, parent)
            self._update_availability(member)
            self._latest = member if serves else self._latest
        elif member.parent is None or member.parent.is_gone:
            self._attach(member, next(iter(self._free_holders.values()), None))
        holders = list(islice(self._holders.values(), SOURCES_MAX))
        if holders:
            self._holders.move_to_end(holders[0].node_id)
        candidates = (member.parent, *holders, *member.earlier)
        return tuple(dict.fromkeys(peer.node_id for peer in candidates if peer and not peer.is_gone))[:SOURCES_MAX]

    def leave(self, node_id: str) -> None:
        """Stop using a node as a source."""
        member = self._members.pop(node_id, None)
        if member is not None:
            member.is_gone, member.earlier = True, ()
            self._attach(member, None)
            for members in (self._holders, self._free_holders, self._free_fetchers):
                members.pop(node_id, None)

    def _attach(self, member: _Member, parent: _Member | None) -> None:
        old_parent, member.parent = member.parent, parent
        for source, change in ((old_parent, -1), (parent, 1)):
            if source is not None:
                source.readers += change
                self._update_availability(source)

    def _update_availability(self, member: _Member) -> None:
        if member.is_gone:
            return
        free = self._free_holders if member.has_image else self._free_fetchers
        if member.serves and member.readers < SERVED_AT_ONCE:
            free[member.node_id] = member
        else:
            free.pop(member.node_id, None)
