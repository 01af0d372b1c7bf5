"""Maintain a topic (the state that is sent to subscribed nodes) for each network and for the routing mesh (pure).

This module only adds and subtracts the contributions of objects. contribution.py computes what each object contributes,
and network_table.py detects when objects change.
"""

from collections.abc import Hashable, Iterable, Mapping
from functools import partial
from typing import TypeVar

from pyswarm.manager.core.dispatcher.networks.contribution import MESH, Contribution
from pyswarm.manager.core.dispatcher.networks.topic import Entry, Key, Topic
from pyswarm.manager.core.dispatcher.networks.wide_services import WideServices
from pyswarm.proto.model.network_views import NetworkService, NetworkSettings, Share

K = TypeVar("K", bound=Hashable)


class Topics:
    """All topics. The mesh's topic is always maintained, but is only sent while an ingress port is published."""

    def __init__(self) -> None:
        self._topics = {MESH: Topic(MESH, None)}
        self._subscriptions: dict[str, dict[str, int]] = {}
        """By node and topic: the reference count of the node's subscription."""
        self._peers: dict[str, dict[int, int]] = {MESH: {}}
        """By topic and node number: the reference count of the peer."""
        self._wide_services = {MESH: WideServices(partial(self._references, MESH))}
        self._serving_tasks: dict[tuple[str, int, int, bool], int] = {}
        """Tasks by protocol, port, the number of their node, and whether they serve IPv6."""
        self._engine_addresses: dict[int, str] = {}
        """By node number: the latest address of a node that uses Docker Engine."""
        self._accepts_ipv6: dict[int, bool] = {}
        """By node number: the latest value of `Contribution.accepts_ipv6`."""
        self._publishers = 0
        self._woken: set[str] = set()
        self._deferred: set[str] = set()

    # -- reading

    @property
    def has_ports(self) -> bool:
        return self._publishers > 0

    def subscribed_by(self, node_id: str) -> list[Topic]:
        """Return the topics that a node subscribes to, ordered by id."""
        ids = sorted(self._subscriptions.get(node_id, ()))
        return [self._topics[id] for id in ids if id != MESH or self.has_ports]

    def callers(self, topic_ids: Iterable[str], service_id: str) -> set[str]:
        """Return the subscribed nodes that may call this service. A stopping task of the service waits for them."""
        callers: set[str] = set()
        for id in topic_ids:
            if id in self._topics:
                callers |= self._topics[id].subscribers - self._wide_services[id].replica_only_nodes(service_id)
        return callers

    def take_woken(self) -> set[str]:
        """Return the nodes that have had updates since the last call."""
        woken, self._woken = self._woken, set()
        return woken

    def take_deferred(self) -> set[str]:
        """Return the nodes that have had deferrable updates since the last call (wide_services.py)."""
        deferred, self._deferred = self._deferred, set()
        return deferred

    def end_steps(self) -> None:
        """Record a checkpoint of every topic, from which a node can resume."""
        for topic in self._topics.values():
            topic.end_step()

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
            self._wide_services[network_id] = WideServices(partial(self._references, network_id))
        elif topic.settings != settings:
            topic.set_settings(settings)
            self._woken |= topic.subscribers

    def close(self, network_id: str) -> None:
        """Forget a network once all its contributions are removed."""
        del self._topics[network_id], self._peers[network_id], self._wide_services[network_id]

    def count_publishers(self, delta: int) -> None:
        """Count services and tasks that have ports in ingress mode."""
        had_ports = self.has_ports
        self._publishers += delta
        if self.has_ports != had_ports:
            self._woken |= self._topics[MESH].subscribers

    def swap_service(self, old: Mapping[str, NetworkService], new: Mapping[str, NetworkService]) -> None:
        """Replace a service's entries on its networks, which are keyed by network id."""
        for network_id, service in {**old, **new}.items():
            if network_id in self._topics:
                self._put(network_id, (service.id,), new.get(network_id))

    def swap(self, old: Contribution | None, new: Contribution | None) -> None:
        """Replace an object's contribution. The new one is added first, so that what both share causes no update."""
        is_same_member = old is not None and new is not None and _membership(old) == _membership(new)
        if new is not None:
            if not is_same_member:
                self._count_membership(new, 1)
            self._count_served(new, 1)
            for network_id, endpoint in new.endpoints.items():
                self._put(network_id, endpoint.address, endpoint, new.service_id)
        if old is not None:
            for network_id, endpoint in old.endpoints.items():
                is_kept = new is not None and new.endpoints.get(network_id) == endpoint
                # The store write that frees an address may also assign it to another endpoint, which must stay.
                if not is_kept and self._topics[network_id].get(endpoint.address) == endpoint:
                    self._put(network_id, endpoint.address, None, old.service_id)
            self._count_served(old, -1)
            if not is_same_member:
                self._count_membership(old, -1)
        for changed in (old, new):
            if changed is not None:
                self._put_shares(changed)

    def _references(self, topic_id: str, node_id: str) -> int:
        return self._subscriptions.get(node_id, {}).get(topic_id, 0)

    def _count_membership(self, contribution: Contribution, delta: int) -> None:
        if contribution.engine_node is not None:
            return
        node_id, peer, service_id = contribution.node_id, contribution.peer, contribution.service_id
        subscriptions = self._subscriptions.setdefault(node_id, {})
        for id in contribution.topics:
            topic = self._topics[id]
            if not _adjust_count(subscriptions, id, delta):
                topic.subscribers.discard(node_id)
                topic.up_to_date.discard(node_id)
                self._woken.add(node_id)
            elif node_id not in topic.subscribers:
                topic.subscribers.add(node_id)
                self._woken.add(node_id)
            self._woken |= self._wide_services[id].count(node_id, service_id, delta)
            if peer is None:
                continue
            if not _adjust_count(self._peers[id], peer.number, delta):
                self._put(id, peer.number, None, service_id)
            elif delta > 0:
                self._put(id, peer.number, peer, service_id)
        if not subscriptions:
            del self._subscriptions[node_id]

    def _count_served(self, contribution: Contribution, delta: int) -> None:
        if not contribution.served or (node := contribution.peer or contribution.engine_node) is None:
            return
        if delta > 0 and contribution.engine_node is not None:
            self._engine_addresses[node.number] = node.address
        elif delta > 0:
            self._engine_addresses.pop(node.number, None)  # an Engine node may have had this number before
        if delta > 0:
            self._accepts_ipv6[node.number] = contribution.accepts_ipv6
        for protocol, port in contribution.served:
            _adjust_count(self._serving_tasks, (protocol, port, node.number, contribution.has_ipv6), delta)

    def _put_shares(self, contribution: Contribution) -> None:
        if (node := contribution.peer or contribution.engine_node) is None:
            return
        for protocol, port in contribution.served:
            key = (protocol, port, node.number)
            with_ipv6 = self._serving_tasks.get((*key, True), 0)
            tasks = with_ipv6 + self._serving_tasks.get((*key, False), 0)
            accepts_ipv6 = protocol in ("tcp", "udp") and self._accepts_ipv6.get(node.number, False)
            engine_address = self._engine_addresses.get(node.number, "")
            share = Share(*key, tasks, with_ipv6 > 0, engine_address, accepts_ipv6) if tasks else None
            self._put(MESH, key, share, contribution.service_id)

    def _put(self, topic_id: str, key: Key, entry: Entry | None, service_id: str = "") -> None:
        """Set or delete an entry, and mark the nodes to notify. `service_id` is the changed task's service, if any."""
        topic = self._topics[topic_id]
        if not topic.put(key, entry):
            return
        woken = topic.up_to_date
        if wide := self._wide_services[topic_id]:
            woken, deferred = wide.split(topic.up_to_date, service_id)
            self._deferred |= deferred
        self._woken |= woken
        topic.up_to_date.clear()


def _membership(contribution: Contribution) -> tuple[object, ...]:
    return (
        contribution.node_id,
        contribution.topics,
        contribution.peer,
        contribution.service_id,
        contribution.engine_node,
    )


def _adjust_count(counts: dict[K, int], key: K, delta: int) -> int:
    """Change a count and return it. A count of zero is deleted."""
    count = counts[key] = counts.get(key, 0) + delta
    if not count:
        del counts[key]
    return count
