"""Keep the health of settled services between listings, which then do not walk over those services' tasks."""

from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.objects import Node, Service, Task

_Entries = dict[str, tuple[int, ServiceHealth]]
"""The desired count and the health, by service id."""


class CachedAssessor:
    """Assesses the services of one snapshot, and adds to the entries for its version."""

    def __init__(self, assessor: Assessor, entries: _Entries) -> None:
        self._assessor = assessor
        self._entries = entries

    def health(self, service: Service, *, desired: int) -> ServiceHealth:
        if (entry := self._entries.get(service.id)) is not None and entry[0] == desired:
            return entry[1]
        health = self._assessor.assess(service, desired=desired).health
        if health.is_settled:
            self._entries[service.id] = desired, health
        return health


class HealthCache:
    """Listings run in threads, so each gets its own copy of the entries, and the newest version's is kept."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._latest: tuple[int, _Entries] = 0, {}

    def assessor(self, snapshot: Snapshot, *, now: float) -> CachedAssessor:
        version, entries = self._latest
        if snapshot.version < version:
            return CachedAssessor(Assessor(snapshot, now=now), {})

        entries = self._still_valid(entries, version)
        self._latest = snapshot.version, entries
        return CachedAssessor(Assessor(snapshot, now=now), entries)

    def _still_valid(self, entries: _Entries, version: int) -> _Entries:
        """Return the entries of `version` that no change of a service, its tasks or their nodes has outdated."""
        # Not the listing's snapshot: that of a scoped user lacks the other stacks' tasks.
        cluster = self._store.view
        events = self._store.events_between(version, cluster.version)
        if events is None:
            return {}

        service_ids, node_ids = set(), set()
        for event in events:
            match event.object:
                case Task(service_id=service_id) | Service(id=service_id):
                    service_ids.add(service_id)
                case Node(id=node_id):
                    node_ids.add(node_id)
        service_ids.update(task.service_id for node_id in node_ids for task in cluster.tasks_of_node(node_id))

        entries = entries.copy()  # another listing may be adding to them
        return {id: entry for id, entry in entries.items() if id not in service_ids}
