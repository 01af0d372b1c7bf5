"""Find the standbys that could not take over, by predicting the loss of each node that has a volume with a standby."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.core.volumes.cluster_state import cluster_of, is_settled
from pyswarm.manager.core.volumes.cluster_users import ClusterUsers, VolumeUser
from pyswarm.manager.features.alerts.predicates.findings import Findings, Unknown, node_down_key
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.standbys import failover_node
from pyswarm.manager.features.volumes.node_loss import failed_takeovers
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import ManagedVolume

log = get_logger(__name__)

RULE: Final = "PyswarmVolumeStandbyBlocked"

BUDGET_SECONDS: Final = 0.5
"""After this long, a detection leaves the remaining nodes to the next ones."""

TIMEOUT_SECONDS: Final = 5.0
"""The limit for one node, so that the other alerts are not held up."""

REST_FACTOR: Final = 20
"""The predictions pause for this many times as long as they have run."""


class StandbyChecks:
    """Keeps each node's latest findings, because a large cluster takes several detections to check."""

    def __init__(self, clock: Clock) -> None:
        self._clock, self._due_at = clock, -inf
        self._findings: dict[str, Alert | Unknown | None] = {}
        self._checked_at: dict[str, float] = {}

    def findings(self, snapshot: Snapshot, pools: PoolReports, *, now: float) -> Findings:
        """Blocks, so call it in a thread."""
        by_node: defaultdict[str, list[ManagedVolume]] = defaultdict(list)
        for volume in snapshot.all(ManagedVolume):
            if volume.cluster is not None and volume.cluster.standby_node_id:
                by_node[volume.node_id].append(volume)
        ids = (volume.id for volumes in by_node.values() for volume in volumes)
        findings = {id: self._findings.get(id, Unknown(RULE, id)) for id in ids}
        checked_at = {id: self._checked_at.get(id, -inf) for id in by_node}
        started_at = self._clock.monotonic()
        for node_id in sorted(by_node, key=checked_at.__getitem__) if started_at >= self._due_at else ():
            findings |= self._check_node(snapshot, by_node[node_id], pools, now)
            checked_at[node_id] = ended_at = self._clock.monotonic()
            self._due_at = ended_at + (ended_at - started_at) * REST_FACTOR
            if ended_at - started_at >= BUDGET_SECONDS:
                break
        self._findings, self._checked_at = findings, checked_at
        return iter(findings.values())

    def _check_node(
        self, snapshot: Snapshot, volumes: Sequence[ManagedVolume], pools: PoolReports, now: float
    ) -> dict[str, Alert | Unknown | None]:
        deadline = self._clock.monotonic() + TIMEOUT_SECONDS

        def check() -> None:
            if self._clock.monotonic() > deadline:
                raise TimeoutError

        try:
            return _node_findings(snapshot, volumes, pools, now, check)
        except TimeoutError:
            log.warning("timed out checking whether the standbys could take over", node=volumes[0].node_name)
            return {volume.id: Unknown(RULE, volume.id) for volume in volumes}


def _node_findings(
    snapshot: Snapshot, volumes: Sequence[ManagedVolume], pools: PoolReports, now: float, check: Callable[[], None]
) -> dict[str, Alert | Unknown | None]:
    """Return a finding for each of one node's volumes, by id. A standby without a copy has an alert of its own."""
    all_users, failures = ClusterUsers(snapshot), None
    findings: dict[str, Alert | Unknown | None] = {}
    for volume in volumes:
        users = [user for user in all_users.of(volume.name) if not user.service.spec.mode.is_job]
        standby_id = cluster_of(volume).standby_node_id
        findings[volume.id] = Unknown(RULE, volume.id) if any(user.tasks for user in users) else None
        has_copy = failover_node(snapshot, [volume], pools, now=now) == standby_id
        if not (has_copy and is_settled(snapshot, volume) and _is_steady(snapshot, users)):
            continue
        if failures is None:
            failures = failed_takeovers(snapshot, [volume.node_id], pools, now=now, check=check)
        if impact := next(filter(None, (failures.get(user.service.id) for user in users)), None):
            subject, cause = Subject("volume", volume.id, volume.name), f"service {impact.name}: {impact.cause}"
            alert = new_alert(RULE, subject, cause=cause, volume=volume.name, node_id=volume.node_id)
            findings[volume.id] = replace(alert, remedy=" ".join(impact.remedies), caused_by=node_down_key(standby_id))
        elif not _is_updating(snapshot, snapshot.tasks_of_node(standby_id)):  # an update frees room only for a while
            findings[volume.id] = None
    return findings


def _is_steady(snapshot: Snapshot, users: Iterable[VolumeUser]) -> bool:
    tasks = [task for user in users for task in user.tasks]
    return any(task.state is TaskState.RUNNING for task in tasks) and not _is_updating(snapshot, tasks)


def _is_updating(snapshot: Snapshot, tasks: Iterable[Task]) -> bool:
    services = filter(None, map(snapshot.service, {task.service_id for task in tasks}))
    return any(each.update_status.state.is_in_progress for each in services)
