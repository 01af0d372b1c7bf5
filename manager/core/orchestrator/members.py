"""Stop the members of a clustered program one at a time (pure).

A member is a slot of a service in a member group (common/rules/tasks/member_groups.py). One that is ready may be
stopped only while all others are ready and have run for their monitor period. One that is not ready may always be
replaced, so a first start and a repair never wait. Updates also go in the order of the services' names.

Nothing is stored. The leader reconciles one service after the other, so each sees the stops of the earlier ones, and
leader/dirty.py wakes a group whenever one of its services changes.
"""

import math
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import NamedTuple

from pyswarm.common.rules.tasks.health import assess
from pyswarm.common.rules.tasks.served_ports import PORT_WAIT_SECONDS
from pyswarm.common.rules.tasks.servers import has_served
from pyswarm.common.rules.tasks.slot_health import PENDING_SECONDS, STARTING_SECONDS, SlotHealth, is_ready, stable_at
from pyswarm.common.rules.tasks.task_waits import current_update_config
from pyswarm.manager.core.health.assessor import LostNodes
from pyswarm.manager.core.health.current_tasks import current_tasks
from pyswarm.manager.core.orchestrator.moves.drain_order import DrainOrder
from pyswarm.manager.core.orchestrator.timestamps import past_timestamp
from pyswarm.manager.core.orchestrator.updates.outdated import Outdated
from pyswarm.manager.core.tasks.member_groups import member_group_of
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.objects import Node, Service, Task, revision_id
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import TaskState, UpdateState

_ROLLBACKS = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED)


class Member(NamedTuple):
    """`node_id` is its last node. `recheck_at` is when its state may change without any write."""

    service: Service
    slot: int
    node_id: str = ""
    is_up: bool = False
    is_down: bool = False
    """Whether it needs a repair. A member that is neither up nor down is starting."""
    recheck_at: float = math.inf
    volume_activity: str = ""
    """The volume operation that it waits for, as in `VolumeHold.activity`."""

    @property
    def problem(self) -> str:
        name = self.service.spec.name
        label = name if self.service.spec.replicas_max == 1 or not self.slot else f"{name}.{self.slot}"
        if self.service.is_stopped:
            return f"member {label} is stopped"
        if self.is_up:
            return f"member {label} has only just started"
        return f"member {label} is down" if self.is_down else f"member {label} is not ready yet"

    @property
    def remedy(self) -> str:
        if self.service.is_stopped:
            return "start it"
        return f"repair it (see `pyswarm why {self.service.spec.name}`)"


class MemberGate:
    """Decides which ready task of one service may stop. Valid for one snapshot, in which it admits at most one."""

    def __init__(self, snapshot: Snapshot, service: Service, *, now: float) -> None:
        self._snapshot = snapshot
        self._service = service
        self._now = now
        self.group = member_group_of(snapshot, service)
        self._admitted_slot: int | None = None
        self.recheck_times: list[float] = []

    def why_update_waits(self, slot: int) -> str:
        """Return why an update may not replace the slot's task now. Otherwise the slot is admitted."""
        if not self._is_protected(slot) or not current_update_config(self._service).parallelism:
            return ""

        blocker = self.blocker(slot)
        if blocker is not None and blocker.is_down:
            force = f"pyswarm service update --{self._config_name}-parallelism 0 {self._service.spec.name}"
            return (
                f"{blocker.problem}, and stopping another one could cost the quorum; {blocker.remedy}, or go on "
                f"regardless with `{force}`"
            )
        if blocker is not None:
            return blocker.problem
        if self._earlier_update is not None:
            return f"member {self._earlier_update.spec.name} is updated first"
        return "" if self._admit(slot) else "its replicas are members, and are replaced one at a time"

    def down_blocker_name(self, slot: int) -> str:
        """Return the service of a member that needs a repair before this slot's task may stop, or ""."""
        blocker = self.blocker(slot)
        return blocker.service.spec.name if blocker is not None and blocker.is_down else ""

    def admits_move(self, slot: int, *, volume_activity: str | None = None) -> bool:
        """Whether the slot's task may stop now, in order to start on another node.

        The members that share a moving volume must all stop, so they do not wait for each other.
        """
        if not self._is_protected(slot):
            return True
        return self.blocker(slot, ignored_activity=volume_activity) is None and self._admit(slot)

    def admits_drain(self, task: Task, node: Node) -> bool:
        """Whether a task may stop now because its node is drained."""
        if not self._is_protected(task.slot):
            return True
        if self.drain_blocker(task, node) is not None:
            return False
        return self._is_bound(task, node) or self._admit(task.slot)

    def drain_blocker(self, task: Task, node: Node) -> Member | None:
        """Members that can run only on this node go down with it anyway, so they do not wait for each other."""
        if not self._is_protected(task.slot):
            return None
        return self.blocker(task.slot, ignored_node_id=node.id if self._is_bound(task, node) else None)

    def blocker(
        self, slot: int, *, ignored_node_id: str | None = None, ignored_activity: str | None = None
    ) -> Member | None:
        """Return another member that must settle before this slot's task may stop."""
        if not self._is_protected(slot):
            return None
        for member in self._unsettled:
            is_same = member.service.id == self._service.id and member.slot == slot
            if not is_same and member.node_id != ignored_node_id and member.volume_activity != ignored_activity:
                if math.isfinite(member.recheck_at):
                    self.recheck_times.append(member.recheck_at)
                return member
        return None

    def failed_update(self) -> str:
        """Return how another member's update has failed since this service was last written, or "".

        Earlier failures do not count, so that this service can be resumed, and a failed deploy can be undone.
        """
        if not self.group or self._service.update_status.state not in (UpdateState.UNSET, UpdateState.UPDATING):
            return ""
        if not self._service.spec.update_config.parallelism:
            return ""

        for other in self.group:
            other_status = other.update_status
            if other_status.state is UpdateState.PAUSED and other.version > self._service.version:
                detail = f": {other_status.message}" if other_status.message else ""
                return f"the update of member {other.spec.name} is paused{detail}"
            if other_status.state in _ROLLBACKS and self._spec_index(other) > self._service.version:
                return f"the update of member {other.spec.name} was rolled back"
        return ""

    def _is_protected(self, slot: int) -> bool:
        return bool(self.group) and slot in self._own_slots_up

    def _admit(self, slot: int) -> bool:
        if self._admitted_slot is None:
            self._admitted_slot = slot
        return self._admitted_slot == slot

    def _is_bound(self, task: Task, node: Node) -> bool:
        return DrainOrder(self._snapshot, node, now=self._now).is_bound(self._service, task)

    def _spec_index(self, service: Service) -> int:
        """Return the Raft index at which a service got its current spec."""
        revision = self._snapshot.revision(revision_id(service.id, service.spec_version))
        return service.version if revision is None else revision.version

    @property
    def _config_name(self) -> str:
        return "rollback" if self._service.update_status.state is UpdateState.ROLLBACK_STARTED else "update"

    @cached_property
    def _own_slots_up(self) -> frozenset[int]:
        return frozenset(
            member.slot for member in _members_of(self._snapshot, self._service, self._now) if member.is_up
        )

    @cached_property
    def _unsettled(self) -> list[Member]:
        """Those that are down come first, because the user has to act on them."""
        services = (service for service in self.group if not _is_setup_step(self._snapshot, service, self.group))
        members = (member for service in services for member in _members_of(self._snapshot, service, self._now))
        unsettled = [member for member in members if not member.is_up or self._now < member.recheck_at]
        return sorted(unsettled, key=lambda member: not member.is_down)

    @cached_property
    def _earlier_update(self) -> Service | None:
        for other in self.group:
            if other.id == self._service.id:
                break
            is_outdated = Outdated(self._snapshot, other)
            state = other.update_status.state
            is_updating = state is UpdateState.UNSET or state.is_in_progress
            if is_updating and any(task.is_live and is_outdated(task) for task in current_tasks(self._snapshot, other)):
                return other
        return None


def _is_setup_step(snapshot: Snapshot, service: Service, group: Sequence[Service]) -> bool:
    """Whether a service only shares the members' image: it waits for all of them, and has never served.

    It cannot start while one of them is down, so they must not wait for it.
    """
    others = {member.spec.name for member in group} - {service.spec.name}
    awaits_all = len(others) > 1 and others <= {dependency.service for dependency in service.spec.depends_on}
    return awaits_all and not service.spec.member_group and not any(map(has_served, current_tasks(snapshot, service)))


def _members_of(snapshot: Snapshot, service: Service, now: float) -> Iterator[Member]:
    """Leave out the slots that have completed: a one-time step often has the members' image."""
    desired = desired_replicas(snapshot, service)
    if service.is_stopped:
        if desired:
            yield Member(service, 0, is_down=True)
        return

    tasks = current_tasks(snapshot, service)
    assessment = assess(service, tasks, desired=desired, lost_node_ids=LostNodes(snapshot), now=now)
    monitor_seconds = current_update_config(service).monitor_seconds
    for task in assessment.steady:
        yield _running_member(snapshot, service, task, monitor_seconds, now)
    for slot in assessment.slots:
        if slot.state is not HealthState.COMPLETED:
            yield _member_in(snapshot, service, slot, monitor_seconds, now)
    if len(assessment.steady) + len(assessment.slots) < desired:
        yield Member(service, 0)


def _member_in(snapshot: Snapshot, service: Service, slot: SlotHealth, monitor_seconds: float, now: float) -> Member:
    is_starting = slot.state is HealthState.STARTING
    if slot.is_filled and slot.state is not HealthState.DOWN:
        task = next(task for task in reversed(slot.live) if is_ready(task))
        # A ready task is still starting while it has yet to listen on its ports.
        settle_seconds = max(monitor_seconds, PORT_WAIT_SECONDS if is_starting else 0.0)
        return _running_member(snapshot, service, task, settle_seconds, now)

    reason = known_reason(slot.task.status.reason)
    return Member(
        service,
        slot.task.slot,
        slot.node_id,
        is_down=not is_starting,
        recheck_at=_next_assessment_at(slot, now),
        volume_activity=reason.args["activity"] if reason.code == ReasonCode.VOLUME_OPERATION else "",
    )


def _next_assessment_at(slot: SlotHealth, now: float) -> float:
    """Return when a crash loop ends, or a start becomes overdue, if nothing is written until then."""
    task = slot.task
    if slot.state is HealthState.CRASH_LOOP and task.state is TaskState.RUNNING:
        return stable_at(task)
    if slot.state is not HealthState.STARTING:
        return math.inf
    since = max(task.created_at, task.status.timestamp, task.start_after)
    return min((at for at in (since + PENDING_SECONDS, since + STARTING_SECONDS) if at > now), default=math.inf)


def _running_member(snapshot: Snapshot, service: Service, task: Task, settle_seconds: float, now: float) -> Member:
    """A task whose node has just returned settles again: its status is from before the silence."""
    node = snapshot.node(task.node_id)
    since = (task.status.running_at or task.status.timestamp, node.status.changed_at if node else 0.0)
    up_since = max(past_timestamp(at, now=now) for at in since)
    return Member(service, task.slot, task.node_id, is_up=True, recheck_at=up_since + settle_seconds)
