"""Merge a node's private and public shares of one port (pure).

The mesh forwards both alike, and the firewall decides who may connect (firewall/private_ports.py). A port that becomes
private is therefore no change for the mesh, which keeps its connections.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from pyswarm.proto.model.network_views import Share
from pyswarm.proto.model.spec import PRIVATE_SUFFIX, without_privacy
from pyswarm.worker.network.model.views import Delta, ShareKey


class MergedShares:
    def __init__(self) -> None:
        self._received: dict[ShareKey, Share] = {}

    def apply(self, changes: Iterable[Delta[Share]]) -> list[Delta[Share]]:
        """Return what the changes of the received shares do to the merged ones."""
        before: dict[ShareKey, Share | None] = {}
        for old, new in changes:
            share = new or old
            assert share is not None, "a delta has an old or a new value"
            key = (without_privacy(share.protocol), share.port, share.node_number)
            before.setdefault(key, self._merged(key))
            if new is None:
                del self._received[share.protocol, share.port, share.node_number]
            else:
                self._received[share.protocol, share.port, share.node_number] = new

        deltas = (Delta(old, self._merged(key)) for key, old in before.items())
        return [delta for delta in deltas if delta.old != delta.new]

    def _merged(self, key: ShareKey) -> Share | None:
        protocol, port, node = key
        public, private = self._received.get(key), self._received.get((protocol + PRIVATE_SUFFIX, port, node))
        if private is None:
            return public
        return replace(private, protocol=protocol, tasks=private.tasks + (public.tasks if public else 0))
