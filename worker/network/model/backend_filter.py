"""Hide a service's backends on unreachable nodes while it has a reachable one (pure).

A hidden backend is passed on as an endpoint that is not serving. It keeps its route, its own name and its established
TCP connections, but the virtual IP and the service's DNS names leave it out. The routing mesh has the same rule in
mesh/state.py.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from immutables import Map
from msgspec.structs import replace

from pyswarm.proto.model.network_views import Endpoint
from pyswarm.worker.network.model.peer_paths import PeerPath, tunnel_of
from pyswarm.worker.network.model.views import Changes, Delta, View, ViewChange, Views


@dataclass
class _Backends:
    """The serving endpoints of one service on one network."""

    reachable_count: int = 0
    unreachable: set[str] = field(default_factory=set)


class BackendFilter:
    """Does no work while all nodes are reachable. Otherwise the cost is linear in networks and affected endpoints."""

    def __init__(self, views: Views) -> None:
        self._filtered = views
        self._unreachable: frozenset[PeerPath] = frozenset()
        self._backends: dict[str, dict[str, _Backends]] = {}
        """Keyed by network and service; empty while all nodes are reachable."""

    def apply(self, views: Views, changes: Changes, unreachable: frozenset[PeerPath]) -> tuple[Views, Changes]:
        """Return the filtered views, and how they differ from those that the previous call returned.

        `changes` is the difference between the previous call's `views` and the current ones.
        """
        if not unreachable and not self._unreachable:
            self._filtered = views
            return views, changes
        by_network = {change.id: change for change in changes.networks}
        needs_recount, self._unreachable = unreachable != self._unreachable, unreachable
        if needs_recount:
            unchanged = (ViewChange(id, Delta(view.settings, view.settings)) for id, view in views.networks.items())
            by_network |= {change.id: change for change in unchanged if change.id not in by_network}
        networks, filtered_changes = self._filtered.networks, []
        for id, change in by_network.items():
            before, view = networks.get(id), views.networks.get(id)
            if view is None:
                assert before is not None, "a removed network must have had a view"
                self._backends.pop(id, None)
                networks = networks.delete(id)
                change = replace(change, endpoints=tuple(Delta(entry, None) for entry in before.endpoints.values()))
            else:
                view, change = self._filter_network(before, view, change, needs_recount=needs_recount)
                networks = networks.set(id, view)
            if change.endpoints or change.services or change.settings.old != change.settings.new:
                filtered_changes.append(change)
        if not unreachable:
            self._backends.clear()
        # A network's peers can differ without a `ViewChange`.
        current = {id: replace(view, endpoints=networks[id].endpoints) for id, view in views.networks.items()}
        self._filtered = replace(views, networks=Map(current))
        return self._filtered, replace(changes, networks=tuple(filtered_changes))

    def _filter_network(
        self, before: View | None, view: View, change: ViewChange, *, needs_recount: bool
    ) -> tuple[View, ViewChange]:
        services = self._backends.setdefault(change.id, {})
        addresses = {entry.address for delta in change.endpoints for entry in delta if entry is not None}
        if needs_recount or change.settings.old != change.settings.new:
            addresses.update(*(backends.unreachable for backends in services.values()))
            services.clear()
            deltas: Iterable[Delta[Endpoint]] = [Delta(None, entry) for entry in view.endpoints.values()]
        else:
            deltas = change.endpoints
        addresses |= self._count(services, view, deltas)

        endpoints = (before or View(view.settings)).endpoints
        filtered_deltas, hidden = [], []
        for address in sorted(addresses):
            old, new = endpoints.get(address), view.endpoints.get(address)
            backends = services.get(new.service_id) if new is not None else None
            if new is not None and backends and backends.reachable_count and address in backends.unreachable:
                new = replace(new, is_serving=False)
                if old is not None and old.is_serving:
                    hidden.append(address)
            if old != new:
                endpoints = endpoints.delete(address) if new is None else endpoints.set(address, new)
                filtered_deltas.append(Delta(old, new))
        change = replace(change, endpoints=tuple(filtered_deltas), unreachable=tuple(hidden))
        return replace(view, endpoints=endpoints), change

    def _count(self, services: dict[str, _Backends], view: View, deltas: Iterable[Delta[Endpoint]]) -> set[str]:
        """Update the counts. Return the unreachable backends of services that gained or lost reachability."""
        tunnel = tunnel_of(view)
        had_reachable: dict[str, bool] = {}
        for delta in deltas:
            for endpoint, step in zip(delta, (-1, 1), strict=True):
                if endpoint is None or not endpoint.is_serving or not endpoint.service_id:
                    continue
                backends = services.setdefault(endpoint.service_id, _Backends())
                had_reachable.setdefault(endpoint.service_id, backends.reachable_count > 0)
                if PeerPath(tunnel, endpoint.node_number) in self._unreachable:
                    backends.unreachable ^= {endpoint.address}
                else:
                    backends.reachable_count += step
        affected: set[str] = set()
        for service_id, previous in had_reachable.items():
            backends = services[service_id]
            if previous != (backends.reachable_count > 0):
                affected |= backends.unreachable
            if not backends.reachable_count and not backends.unreachable:
                del services[service_id]
        return affected
