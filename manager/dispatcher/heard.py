"""Track which network and routing mesh state a session has sent to its node, and compute the next update (pure)."""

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
    """`place` and `chunks` are sent before the tasks; `withdrawn` (by kind and id) is sent after them."""

    place: OwnPlace | None = None
    pieces: tuple[Piece, ...] = ()
    gone: tuple[tuple[str, str], ...] = ()

    def __bool__(self) -> bool:
        return bool(self.place or self.pieces or self.gone)


NOTHING: Final = Untold()


class Heard:
    """The network state that one session has sent. A new instance has sent nothing."""

    def __init__(self, node_id: str, kinds: Collection[str]) -> None:
        """`kinds` are the assignment kinds that the agent supports."""
        self._node_id = node_id
        self._kinds = kinds
        self._place: OwnPlace | None = None
        self._told: dict[str, tuple[Topic, int]] = {}

    @property
    def knows_networks(self) -> bool:
        return "place" in self._kinds

    def must_wait(self, table: NetworkTable) -> bool:
        """Whether nothing may be sent now: the node counts as lost, so the views lack the endpoints of its own tasks.

        Such a session ends with the node's next heartbeat, and the next session marks the node as up again.
        """
        return is_lost(table.seen.node(self._node_id)) and bool(self._topics(table))

    def catch_up(self, table: NetworkTable) -> Untold:
        """Return the part of the table's current state that the node has not received, and record it as sent."""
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
