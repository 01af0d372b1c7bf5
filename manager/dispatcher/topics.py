"""The topics of all networks and of the mesh, as sums of contributions, and each node's subscriptions (pure).

This module only adds and subtracts. contribution.py computes what each object contributes, and network_table.py detects
when objects change.
"""

from collections.abc import Hashable, Iterable, Mapping
from typing import TypeVar

from pyswarm.manager.dispatcher.contribution import MESH, Contribution
from pyswarm.manager.dispatcher.topic import Entry, Key, Topic
from pyswarm.proto.model.network_views import NetworkService, NetworkSettings, Share

K = TypeVar("K", bound=Hashable)


class Topics:
    """The mesh is always maintained, but sent only while `has_ports`."""

    def __init__(self) -> None:
        self._topics = {MESH: Topic(MESH, None)}
        self._subscriptions: dict[str, dict[str, int]] = {}
        """By node and topic: the reference count of the node's subscription."""
        self._peers: dict[str, dict[int, int]] = {MESH: {}}
        """By topic and node number: the reference count of the peer."""
        self._serving: dict[tuple[str, int, int, bool], int] = {}
        """Tasks by protocol, port, the number of their node, and whether they serve IPv6."""
        self._publishers = 0
        self._woken: set[str] = set()

    # -- reading

    @property
    def has_ports(self) -> bool:
        return self._publishers > 0

    def subscribed_by(self, node_id: str) -> list[Topic]:
        """Return the topics that a node subscribes to, ordered by id."""
        ids = sorted(self._subscriptions.get(node_id, ()))
        return [self._topics[id] for id in ids if id != MESH or self.has_ports]

    def subscribers(self, topic_ids: Iterable[str]) -> set[str]:
        """Return the nodes that subscribe to any of these topics."""
        return set().union(*(self._topics[id].subscribers for id in topic_ids if id in self._topics))

    def take_woken(self) -> set[str]:
        """Return the nodes that have had updates since the last call."""
        woken, self._woken = self._woken, set()
        return woken

    def evict_unused(self) -> None:
        """Drop the cached full states that were not read since the last call."""
        for topic in self._topics.values():
            topic.evict_unused()

    # -- changing

    def open(self, network_id: str, settings: NetworkSettings) -> None:
        """Add or update a network. This must precede any contribution to it."""
        topic = self._topics.get(network_id)
        if topic is None:
            self._topics[network_id], self._peers[network_id] = Topic(network_id, settings), {}
        elif topic.settings != settings:
            topic.set_settings(settings)
            self._woken |= topic.subscribers

    def close(self, network_id: str) -> None:
        """Forget a network, after all has left it."""
        del self._topics[network_id], self._peers[network_id]

    def count_publishers(self, delta: int) -> None:
        """Count services and tasks that have ports in ingress mode."""
        had_ports = self.has_ports
        self._publishers += delta
        if self.has_ports != had_ports:
            self._woken |= self._topics[MESH].subscribers

    def swap_service(self, old: Mapping[str, NetworkService], new: Mapping[str, NetworkService]) -> None:
        """Replace what a service is on its networks, by their ids."""
        for network_id, service in {**old, **new}.items():
            if network_id in self._topics:
                self._put(network_id, (service.id,), new.get(network_id))

    def swap(self, old: Contribution | None, new: Contribution | None) -> None:
        """Replace an object's contribution. The new one is added first, so that what both share causes no update."""
        if new is not None:
            self._count(new, 1)
            for network_id, endpoint in new.endpoints.items():
                self._put(network_id, endpoint.address, endpoint)
        if old is not None:
            for network_id, endpoint in old.endpoints.items():
                is_kept = new is not None and new.endpoints.get(network_id) == endpoint
                # The write that frees an address may give it to another.
                if not is_kept and self._topics[network_id].get(endpoint.address) == endpoint:
                    self._put(network_id, endpoint.address, None)
            self._count(old, -1)
        for changed in (old, new):
            if changed is not None:
                self._put_shares(changed)

    def _count(self, contribution: Contribution, delta: int) -> None:
        node_id, peer = contribution.node_id, contribution.peer
        subscriptions = self._subscriptions.setdefault(node_id, {})
        for id in contribution.topics:
            topic = self._topics[id]
            if not _add(subscriptions, id, delta):
                topic.subscribers.discard(node_id)
                topic.up_to_date.discard(node_id)
                self._woken.add(node_id)
            elif node_id not in topic.subscribers:
                topic.subscribers.add(node_id)
                self._woken.add(node_id)
            if peer is None:
                continue
            if not _add(self._peers[id], peer.number, delta):
                self._put(id, peer.number, None)
            elif delta > 0:
                self._put(id, peer.number, peer)
        if not subscriptions:
            del self._subscriptions[node_id]
        if peer is not None:
            for protocol, port in contribution.served:
                _add(self._serving, (protocol, port, peer.number, contribution.has_ipv6), delta)

    def _put_shares(self, contribution: Contribution) -> None:
        if contribution.peer is None:
            return
        for protocol, port in contribution.served:
            key = (protocol, port, contribution.peer.number)
            with_ipv6 = self._serving.get((*key, True), 0)
            tasks = with_ipv6 + self._serving.get((*key, False), 0)
            self._put(MESH, key, Share(*key, tasks, with_ipv6 > 0) if tasks else None)

    def _put(self, topic_id: str, key: Key, entry: Entry | None) -> None:
        topic = self._topics[topic_id]
        if topic.put(key, entry) and topic.up_to_date:
            self._woken |= topic.up_to_date
            topic.up_to_date.clear()


def _add(counts: dict[K, int], key: K, delta: int) -> int:
    """Change a count and return it. A count of zero is deleted."""
    count = counts[key] = counts.get(key, 0) + delta
    if not count:
        del counts[key]
    return count
