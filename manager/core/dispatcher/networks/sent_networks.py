"""Track which network and routing mesh state a session has sent to its node, and compute the next update (pure)."""

from collections.abc import Collection, Mapping
from typing import Final

from msgspec import Struct

from pyswarm.manager.core.dispatcher.networks.contribution import MESH
from pyswarm.manager.core.dispatcher.networks.mesh import data_path_role_of
from pyswarm.manager.core.dispatcher.networks.network_table import NetworkTable
from pyswarm.manager.core.dispatcher.networks.topic import Chunk, Topic
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.proto.codec.digests import item_key
from pyswarm.proto.model.network_views import LocalNodeInfo


class PendingUpdate(Struct, frozen=True):
    """A network update. `place` (the node's data path role) and `chunks` precede the tasks; `withdrawn` follows them.

    `digests` identify the content of each topic after its chunks are applied, by `item_key`.
    """

    place: LocalNodeInfo | None = None
    chunks: tuple[Chunk, ...] = ()
    withdrawn: tuple[tuple[str, str], ...] = ()
    digests: Mapping[str, int] = {}

    def __bool__(self) -> bool:
        return bool(self.place or self.chunks or self.withdrawn)


NOTHING: Final = PendingUpdate()


class SentNetworks:
    """The network state that one session has sent. A new instance has sent nothing."""

    def __init__(self, node_id: str, held: Mapping[str, int] = {}) -> None:
        """`held` are the digests of what the agent has from earlier sessions, by `item_key`."""
        self._node_id = node_id
        self._sent_role: LocalNodeInfo | None = None
        self._sent: dict[str, tuple[Topic, int]] = {}
        self._resume_digests = {
            id: digest for key, digest in held.items() if key == item_key(_kind(id := key.partition("/")[2]), id)
        }
        """The digests from earlier sessions, by topic id. Cleared by the first update."""

    def must_wait(self, table: NetworkTable) -> bool:
        """Whether nothing may be sent now: the node counts as lost, so the views lack the endpoints of its own tasks.

        Such a session ends with the node's next heartbeat, and the next session marks the node as up again.
        """
        return is_lost(table.snapshot.node(self._node_id)) and bool(self._topics(table))

    def catch_up(self, table: NetworkTable) -> PendingUpdate:
        """Return the part of the table's current state that the node has not received, and record it as sent."""
        node = table.snapshot.node(self._node_id)
        held, self._resume_digests = self._resume_digests, {}
        if node is None or (place := data_path_role_of(node, table.snapshot)) is None:
            return PendingUpdate(withdrawn=_withdrawals(held)) if held else NOTHING
        chunks: list[Chunk] = []
        digests: dict[str, int] = {}
        sent, self._sent = self._sent, {}
        for topic in self._topics(table):
            sent_topic, version = sent.pop(topic.id, (None, 0))
            if sent_topic is topic:
                missed = topic.since(version)
            else:
                missed = topic.since_digest(held.pop(topic.id)) if topic.id in held else topic.full_state()
            chunks += missed
            if missed:
                digests[item_key(_kind(topic.id), topic.id)] = topic.digest
            self._sent[topic.id] = (topic, topic.version)
            topic.up_to_date.add(self._node_id)
        is_new, self._sent_role = place != self._sent_role, place
        return PendingUpdate(place if is_new else None, tuple(chunks), _withdrawals([*sent, *held]), digests)

    def _topics(self, table: NetworkTable) -> list[Topic]:
        return list(table.topics.subscribed_by(self._node_id))


def _withdrawals(topic_ids: Collection[str]) -> tuple[tuple[str, str], ...]:
    return tuple([(_kind(id), id) for id in sorted(topic_ids)])


def _kind(topic_id: str) -> str:
    return "mesh" if topic_id == MESH else "network"
