"""What one session has told its node of networks and of the mesh, and what it has to tell next (pure)."""

from collections.abc import Collection
from typing import Final

from msgspec import Struct

from pyswarm.manager.dispatcher.mesh import cluster_spec, place_of
from pyswarm.manager.dispatcher.network_table import NetworkTable
from pyswarm.manager.dispatcher.presence import MESH
from pyswarm.manager.dispatcher.topic import Piece, Topic
from pyswarm.manager.tasks.placement import is_lost
from pyswarm.proto.model.network_views import OwnPlace


class Untold(Struct, frozen=True):
    """`place` and `pieces` come before the tasks; `gone` are withdrawn after them, by kind and id."""

    place: OwnPlace | None = None
    pieces: tuple[Piece, ...] = ()
    gone: tuple[tuple[str, str], ...] = ()

    def __bool__(self) -> bool:
        return bool(self.place or self.pieces or self.gone)


NOTHING: Final = Untold()


class Heard:
    """A new one has told nothing."""

    def __init__(self, node_id: str, kinds: Collection[str]) -> None:
        """`kinds` is what the agent says it knows."""
        self._node_id = node_id
        self._kinds = kinds
        self._place: OwnPlace | None = None
        self._told: dict[str, tuple[Topic, int]] = {}

    @property
    def knows_networks(self) -> bool:
        return "place" in self._kinds

    def must_wait(self, table: NetworkTable) -> bool:
        """Whether nothing may be told now: the node counts as lost, so the views lack the endpoints of its own tasks.

        Such a session ends with the node's next heartbeat, and the next one has the node written down as there.
        """
        return is_lost(table.seen.node(self._node_id)) and bool(self._topics(table))

    def catch_up(self, table: NetworkTable) -> Untold:
        """Return what the node does not know of what the table has now, and count that as told."""
        node = table.seen.node(self._node_id)
        if not self.knows_networks or node is None or (place := place_of(node, cluster_spec(table.seen))) is None:
            return NOTHING
        pieces: list[Piece] = []
        told, self._told = self._told, {}
        for topic in self._topics(table):
            known, version = told.pop(topic.id, (None, 0))
            pieces += topic.since(version) if known is topic else topic.whole()
            self._told[topic.id] = (topic, topic.version)
            topic.up_to_date.add(self._node_id)
        is_new, self._place = place != self._place, place
        return Untold(place if is_new else None, tuple(pieces), tuple([(_kind(id), id) for id in told]))

    def _topics(self, table: NetworkTable) -> list[Topic]:
        return [topic for topic in table.topics.heard_by(self._node_id) if _kind(topic.id) in self._kinds]


def _kind(topic_id: str) -> str:
    return "mesh" if topic_id == MESH else "network"
