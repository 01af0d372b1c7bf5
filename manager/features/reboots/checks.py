"""Which nodes can be rebooted, in which order, and whether the cluster can spare one now (pure)."""

from collections.abc import Container, Iterable, Iterator
from typing import Final, NamedTuple

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import REBOOTS
from pyswarm.common.rules.quorum import is_current_voter, is_majority
from pyswarm.common.rules.storage.host_folders import protected_folders
from pyswarm.common.rules.tasks.health import Assessment
from pyswarm.common.rules.tasks.restart_tracker import STABLE_SECONDS
from pyswarm.common.rules.tasks.slot_health import SlotHealth, is_ready, stable_at
from pyswarm.common.rules.tasks.task_waits import waits_for_volume_operation
from pyswarm.common.specs.storage.cluster_volumes import cluster_options, has_cluster_mount
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.health.current_tasks import current_tasks
from pyswarm.manager.core.orchestrator.members import MemberGate
from pyswarm.manager.core.orchestrator.moves.drain_order import DrainOrder
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.tasks.node_reboots import is_held_for_reboot
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.locations import follows_volumes
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.raft.status import MemberReport
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.health import HealthReason, HealthState
from pyswarm.proto.model.objects import Node, Service
from pyswarm.proto.model.reboots import RebootOperation
from pyswarm.proto.model.states import Availability, NodeState, Role, TaskState
from pyswarm.proto.model.volumes import ManagedVolume

STANDBY_TRANSFER_SECONDS: Final = 30.0
"""A standby is current while its snapshot is no older than its interval plus this time."""


class ClusterHealth(NamedTuple):
    """What the leader knows besides the store. All ids are those of nodes, and `stale_standbys` has volume names."""

    leader_id: str
    voter_ids: frozenset[str]
    current_voter_ids: frozenset[str]
    stale_standbys: tuple[str, ...] = ()


def cluster_health(
    snapshot: Snapshot, report: MemberReport, node_ids: dict[str, str], pools: PoolReports, *, now: float
) -> ClusterHealth:
    """`report` is the leader's, and `node_ids` are those of the voters by Raft id."""
    lags = {peer.raft_id: report.last_index - peer.match_index for peer in report.peers if peer.match_index is not None}
    lags[report.member.raft_id] = 0
    current = (id for id in report.in_reach if id in lags and is_current_voter(is_voter=id in node_ids, lag=lags[id]))
    stale = (volume.name for volume in snapshot.all(ManagedVolume) if _has_stale_standby(snapshot, volume, pools, now))
    return ClusterHealth(
        report.member.node_id, frozenset(node_ids.values()), frozenset(node_ids[id] for id in current), tuple(stale)
    )


def turn_order(health: ClusterHealth, node: Node) -> tuple[bool, bool, str, str]:
    """Sort workers first and the leader last, so that leadership changes only once."""
    return node.id in health.voter_ids, node.id == health.leader_id, node_name(node), node.id


def refusal(snapshot: Snapshot, node: Node, health: ClusterHealth, *, now: float) -> Problem | None:
    """Return why the node cannot be rebooted, however long the operation waits."""
    if REBOOTS not in node.description.features or not node.description.instance_id:
        return Problem(
            "it does not accept reboot requests",
            "Allow reboots in its config.toml. Otherwise drain it and reboot it by hand.",
        )
    if node.id in health.voter_ids:
        voters = len(health.voter_ids)
        if voters > 1 and not is_majority(voters - 1, of=voters):
            return Problem(
                "it is one of two managers, and the cluster has no quorum without it",
                "Promote a third manager with `pyswarm node promote NODE`.",
            )
        if snapshot.cluster is not None and snapshot.cluster.spec.autolock:
            return Problem(
                "it is a manager, and autolock would keep it locked after its boot",
                "Drain it, reboot it by hand and run `pyswarm unlock` on it.",
            )
    if node.spec.availability is Availability.PAUSE and not is_held_for_reboot(snapshot, node):
        order = DrainOrder(snapshot, node, now=now)
        replicas = ((service, task) for service, task in order.tasks() if task.is_live and service.spec.mode.replicated)
        if name := min((s.spec.name for s, task in replicas if _has_data(s) or order.is_bound(s, task)), default=""):
            return Problem(
                f"it is paused, so service {name} could not start again there, and cannot move",
                f"Run `pyswarm node update --availability active {node.id}` first.",
            )
    return None


def degraded_service_ids(snapshot: Snapshot, *, now: float) -> tuple[str, ...]:
    """Return the services that are short of replicas for a lasting reason, so that a reboot cannot wait for them."""
    assessor = Assessor(snapshot, now=now)
    services = (service for service in snapshot.services() if not service.spec.mode.is_job)
    return tuple(service.id for service in services if any(map(_is_stuck, assessor.assess(service).slots)))


def last_replicas_refusal(snapshot: Snapshot, node: Node, degraded_ids: Iterable[str], *, now: float) -> Problem | None:
    """A service that cannot start its other replicas may be unable to start these again."""
    for service in filter(None, map(snapshot.service, degraded_ids)):
        assessment = Assessor(snapshot, now=now).assess(service)
        ready = (task for slot in assessment.slots if slot.is_filled for task in slot.live if is_ready(task))
        if {task.node_id for task in (*assessment.steady, *ready)} == {node.id} and not _is_starting(assessment):
            name = service.spec.name
            return Problem(
                f"it has the last running replicas of service {name}, whose other tasks do not run",
                f"`pyswarm why {name}` explains it. Repair the service, or scale it to the replicas that run.",
            )
    return None


def node_obstacles(snapshot: Snapshot, operation: RebootOperation, health: ClusterHealth) -> Iterator[Problem]:
    """Yield the managers and nodes that must recover before another node goes down."""
    not_ready: list[Node] = []
    for node in snapshot.nodes():
        is_manager = Role.MANAGER in (node.role, node.spec.role) or node.id in health.voter_ids
        if is_manager and (node.id not in health.current_voter_ids or node.spec.role is not Role.MANAGER):
            yield Problem(f"manager {node_name(node)} is not an up-to-date voter", "`pyswarm raft status` shows why.")
        is_excused = node.status.has_left or node.id in operation.down_node_ids
        if node.status.state is not NodeState.READY and not is_excused:
            not_ready.append(node)
    for node in not_ready:
        yield Problem(f"node {node_name(node)} is not ready", f"`pyswarm why {node.id}` explains it.")


def member_obstacle(snapshot: Snapshot, node: Node, *, now: float) -> Problem | None:
    """Return a member on another node that must be up before the node's members of the same group go down."""
    slots = {task.service_id: task.slot for task in snapshot.tasks_of_node(node.id) if is_ready(task)}
    for service in filter(None, map(snapshot.service, sorted(slots))):
        blocker = MemberGate(snapshot, service, now=now).blocker(slots[service.id], ignored_node_id=node.id)
        if blocker is not None:
            return Problem(
                f"{blocker.problem}, and the node has member {service.spec.name} of the same group",
                f"First {blocker.remedy}, or set `deploy.member_group: none` if they need no quorum.",
            )
    return None


def cluster_obstacles(
    snapshot: Snapshot, operation: RebootOperation, health: ClusterHealth, *, now: float
) -> Iterator[Problem]:
    """Yield everything that must recover between two nodes, the cheapest checks first.

    The proxy of routes is a service, whose tasks run only once they pass their health check.
    """
    yield from node_obstacles(snapshot, operation, health)
    for name in health.stale_standbys:
        yield Problem(f"the standby of volume {name} is not current", f"`pyswarm volume inspect {name}` shows why.")
    assessor = Assessor(snapshot, now=now)
    for service in filter(None, map(snapshot.service, operation.degraded_service_ids)):
        if _is_starting(assessor.assess(service)):
            yield service_obstacle(service, "has tasks that are starting")
    excused_ids = frozenset(operation.degraded_service_ids)
    services = [s for s in snapshot.services() if not s.spec.mode.is_job and s.id not in excused_ids]
    for service in services:
        if service.update_status.state.is_in_progress:
            yield service_obstacle(service, "is being updated")
        elif _is_starting(assessment := assessor.assess(service)) or any(map(_is_stuck, assessment.slots)):
            yield service_obstacle(service, "has tasks that are not running")
    for service in services:
        # A node that has just become active has no global tasks yet, and so none that could be missing.
        if service.spec.mode.is_per_node and reconcile(snapshot, service, now=now, new_id=lambda: "planned").changes:
            yield service_obstacle(service, "has tasks that are not running")


def stability_obstacles(
    snapshot: Snapshot, operation: RebootOperation, *, created_before: float, now: float
) -> Iterator[Problem]:
    """Yield the services that a turn may have sent into a crash loop, which the next turn would then excuse."""
    assessor, excused_ids = Assessor(snapshot, now=now), frozenset(operation.degraded_service_ids)
    for service in snapshot.services():
        slots = () if service.spec.mode.is_job or service.id in excused_ids else assessor.assess(service).slots
        # Tasks that were created later count only if they follow an exit.
        tasks = (t for slot in slots for t in slot.live if t.created_at < created_before or slot.restarts.count)
        if any(task.state is TaskState.RUNNING and 0 < stable_at(task) - now <= STABLE_SECONDS for task in tasks):
            yield service_obstacle(service, "has tasks that have not kept running for a minute")


def has_stranded_task(snapshot: Snapshot, node: Node, excused_ids: Container[str], *, now: float) -> bool:
    """Whether a task of the drained node has ended, and its slot stays empty until the node takes tasks again."""
    order, assessor = DrainOrder(snapshot, node, now=now), Assessor(snapshot, now=now)
    services = {service.id: service for service, task in order.tasks() if not task.is_live}
    for service in (service for id, service in services.items() if id not in excused_ids):
        ended = [task for task in current_tasks(snapshot, service) if task.node_id == node.id and not task.is_live]
        if service.spec.mode.is_per_node:
            if any(task.state.is_failure and task.status.timestamp >= node.availability_since for task in ended):
                return True
        elif ended and (has_cluster_mount(service.spec.task_template) or order.is_bound(service, ended[-1])):
            empty = (s.task for s in assessor.assess(service).slots if s.node_id == node.id and not s.is_filled)
            if any(t.state is TaskState.PENDING and t.status.err and not waits_for_volume_operation(t) for t in empty):
                return True
    return False


def service_obstacle(service: Service, state: str) -> Problem:
    return Problem(f"service {service.spec.name} {state}", f"`pyswarm why {service.spec.name}` explains it.")


def down_node_ids(snapshot: Snapshot) -> tuple[str, ...]:
    return tuple(node.id for node in snapshot.nodes() if is_lost(node))


def _is_starting(assessment: Assessment) -> bool:
    return any(slot.state is HealthState.STARTING for slot in assessment.slots)


def _is_stuck(slot: SlotHealth) -> bool:
    """A slot that its restart policy has given up has nothing to wait for."""
    return not slot.is_filled and slot.state is not HealthState.STARTING and slot.reason is not HealthReason.GIVEN_UP


def _has_data(service: Service) -> bool:
    spec = service.spec
    return follows_volumes(spec.task_template) or bool(protected_folders(spec))


def _has_stale_standby(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports, now: float) -> bool:
    """A volume whose node or standby is down, or that no node can be the standby of, has nothing to wait for."""
    cluster = volume.cluster
    if cluster is None or cluster.is_removing or not cluster.standby_node_id:
        return False
    if is_lost(snapshot.node(volume.node_id)) or is_lost(snapshot.node(cluster.standby_node_id)):
        return False
    if cluster.device is not None:
        return not cluster.device.is_in_sync
    interval_seconds = cluster_options(cluster.options).standby_seconds
    if not interval_seconds:
        return False  # it is replicated only as a part of a set, with the volume that asks for it
    age_seconds = pools.replica_age_seconds(volume, cluster.standby_node_id, now=now)
    is_recent = age_seconds is not None and age_seconds <= interval_seconds + STANDBY_TRANSFER_SECONDS
    return not is_recent or pools.replica_epoch(volume, cluster.standby_node_id) < cluster.epoch
