"""Resolve an affinity's selector to services, by name or by label (mutable, owned by node_table.py)."""

from collections import defaultdict

from pyswarm.common.specs.affinity import Affinity
from pyswarm.manager.store.snapshot import Snapshot


class ServiceSelector:
    """Scans the services once for each label that affinities name, and again when the snapshot changes."""

    def __init__(self) -> None:
        self._version = -1
        self._labelled: dict[str, dict[str, frozenset[str]]] = {}

    def select(self, affinity: Affinity, snapshot: Snapshot) -> frozenset[str]:
        if not affinity.label:
            service = snapshot.service_by_name(affinity.value)
            return frozenset() if service is None else frozenset({service.id})
        if self._version != snapshot.version:
            self._version, self._labelled = snapshot.version, {}
        if affinity.label not in self._labelled:
            self._labelled[affinity.label] = _services_by_label_value(affinity.label, snapshot)
        return self._labelled[affinity.label].get(affinity.value.casefold(), frozenset())


def _services_by_label_value(label: str, snapshot: Snapshot) -> dict[str, frozenset[str]]:
    ids: defaultdict[str, set[str]] = defaultdict(set)
    for service in snapshot.services():
        if value := service.spec.labels.get(label, ""):
            ids[value.casefold()].add(service.id)
    return {value: frozenset(service_ids) for value, service_ids in ids.items()}
