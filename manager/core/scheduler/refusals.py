"""Cache of the requirements that no node can meet, and their messages, for one scheduling round (mutable).

Nodes only fill up during a round. So a rejection of one task applies to all tasks that need the same or more, without
checking thousands of nodes again.
"""

from collections import Counter
from typing import Final

from pyswarm.manager.core.scheduler.affinity import RevisionAffinityFilter
from pyswarm.manager.core.scheduler.filters import (
    CONSTRAINTS,
    READY,
    RESOURCES,
    explain,
    is_ready,
    missing_resources,
    refusal,
)
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.proto.model.objects import Revision
from pyswarm.proto.model.reasons import StateReason, Why
from pyswarm.proto.model.resources import NO_RESOURCES, Resources
from pyswarm.proto.model.spec import reservations_of

CACHE_SIZE: Final = 8
"""How many reservations are cached with the nodes that lack them. Each is checked for every task that is placed."""


class _NodesLackingResources:
    """The ready nodes that lack the resources for some reservations. Updated as tasks are placed."""

    def __init__(self, requested: Resources, table: NodeTable) -> None:
        self._table = table
        self._requested = requested
        self._bookings_seen = len(table.booked_node_ids)
        self.ids = {
            id
            for id, info in table.infos.items()
            if requested != NO_RESOURCES and is_ready(info) and missing_resources(info, requested)
        }

    def refresh(self) -> None:
        if self._requested == NO_RESOURCES:
            return
        for id in self._table.booked_node_ids[self._bookings_seen :]:
            if id not in self.ids and missing_resources(self._table.infos[id], self._requested):
                self.ids.add(id)
        self._bookings_seen = len(self._table.booked_node_ids)


class Refusals:
    def __init__(self, table: NodeTable) -> None:
        self._table = table
        self._messages: dict[object, StateReason] = {}
        self._unsatisfiable: list[tuple[Resources, StateReason]] = []
        """Reservations that no node has left, regardless of other requirements, each with its message."""
        self._lacking: dict[Resources, _NodesLackingResources] = {}
        self._unready: frozenset[str] | None = None

    def cached_reason(self, revision: Revision, affinity_filter: RevisionAffinityFilter | None) -> Why:
        """Return why no node can take a task of the revision, or "" if that is not known yet."""
        if not self._messages:
            return ""
        requested = reservations_of(revision.task_template)
        for minimum, message in self._unsatisfiable:
            if _is_at_least(requested, minimum):
                return message
        return "" if affinity_filter is not None else self._messages.get(requirements_key(revision, self._table), "")

    def record_refusal(self, revision: Revision, affinity_filter: RevisionAffinityFilter | None) -> Why:
        """Record that no node could take a task of the revision; return why."""
        reasons = self._reasons(revision, affinity_filter)
        message = explain(reasons)
        self._messages[requirements_key(revision, self._table) if affinity_filter is None else None] = message
        if reasons.keys() <= {READY[0], RESOURCES[0]}:
            requested = reservations_of(revision.task_template)
            entries = [(minimum, text) for minimum, text in self._unsatisfiable if not _is_at_least(minimum, requested)]
            self._unsatisfiable = [*entries[1 - CACHE_SIZE :], (requested, message)]
        return message

    def _reasons(self, revision: Revision, affinity_filter: RevisionAffinityFilter | None) -> Counter[str]:
        placement, infos = revision.task_template.placement, self._table.infos
        candidates = self._table.index.candidates(placement.constraints) if affinity_filter is None else None
        if candidates is None:
            return Counter(refusal(info, revision, affinity_filter) for info in infos.values())
        # All other nodes fail the constraints, unless an earlier filter has rejected them.
        unready, lacking = self._find_unready(), self._find_lacking_resources(reservations_of(revision.task_template))
        other_unready = len(unready) - sum(id in unready for id in candidates)
        other_lacking = len(lacking) - sum(id in lacking for id in candidates)
        reasons = Counter(refusal(infos[id], revision) for id in candidates)
        reasons[READY[0]] += other_unready
        reasons[RESOURCES[0]] += other_lacking
        reasons[CONSTRAINTS[0]] += len(infos) - len(candidates) - other_unready - other_lacking
        return +reasons

    def _find_unready(self) -> frozenset[str]:
        if self._unready is None:
            self._unready = frozenset(id for id, info in self._table.infos.items() if not is_ready(info))
        return self._unready

    def _find_lacking_resources(self, requested: Resources) -> set[str]:
        lacking = self._lacking.get(requested)
        if lacking is None:
            if len(self._lacking) >= CACHE_SIZE:
                self._lacking.clear()
            lacking = self._lacking[requested] = _NodesLackingResources(requested, self._table)
        lacking.refresh()
        return lacking.ids


def requirements_key(revision: Revision, table: NodeTable) -> object:
    """Return a key that is equal for revisions with the same placement requirements."""
    placement, reserved = revision.task_template.placement, reservations_of(revision.task_template)
    service_id = revision.service_id if placement.max_replicas else ""
    need = table.requirements_of(revision)
    return placement.constraints, placement.platforms, reserved, revision.ports, service_id, need


def _is_at_least(requested: Resources, minimum: Resources) -> bool:
    return (
        requested.nano_cpus >= minimum.nano_cpus
        and requested.memory_bytes >= minimum.memory_bytes
        and requested.pids >= minimum.pids
        and (not minimum.generic or requested.generic == minimum.generic)
    )
