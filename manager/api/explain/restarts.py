"""Explain slots whose task has ended, for `why`: when the next task starts, or why none does (pure).

The decisions are those of `orchestrator/restart.py`; this module names the setting behind each decision.
"""

from collections.abc import Sequence

from msgspec import Struct

from pyswarm.common.rules.tasks.servers import has_failed_for_good
from pyswarm.common.rules.tasks.slot_history import SlotKey
from pyswarm.common.rules.tasks.task_ends import was_withdrawn
from pyswarm.common.values.human import iso_time
from pyswarm.manager.core.orchestrator.jobs import has_timed_out, timeout_reason
from pyswarm.manager.core.orchestrator.restart import (
    RestartDecision,
    effective_restart_policy,
    restart_after_exit,
    restart_after_node_loss,
)
from pyswarm.manager.core.orchestrator.slots import Slot, slots_of
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import Availability, NodeState, RestartCondition, TaskState, UpdateState


class EmptySlot(Struct, frozen=True):
    """`cause` groups similar slots, `detail` describes this slot's last task, and `is_final` means no restart."""

    cause: str
    detail: str = ""
    remedy: str = ""
    is_final: bool = False

    @property
    def reason(self) -> str:
        return f"{self.cause}: {self.detail}" if self.detail else self.cause


def empty_slots(snapshot: Snapshot, service: Service, tasks: Sequence[Task]) -> dict[SlotKey, EmptySlot]:
    """Return the reason for each slot that has no live task. Completed slots are left out."""
    if service.spec.mode.is_job:
        tasks = [task for task in tasks if task.job_iteration == service.job_status.iteration]
    slots = [slot for slot in slots_of(service, tasks).values() if not slot.live]
    return {slot.key: empty for slot in slots if (empty := _explain_slot(snapshot, service, slot)) is not None}


def restart_limit_fact(service: Service) -> list[str]:
    """Return the limit on restarts, for a service that has one."""
    policy = effective_restart_policy(service)
    return [f"each slot is restarted at most as often as {_limit_text(policy)} allows"] if policy.max_attempts else []


def _explain_slot(snapshot: Snapshot, service: Service, slot: Slot) -> EmptySlot | None:
    last, name = slot.newest, service.spec.name
    if service.spec.mode.is_job and any(task.state is TaskState.COMPLETE for task in slot.tasks):
        return None
    if has_timed_out(service):
        remedy = f"Find out why it took so long with `pyswarm service logs {name}`, or raise its `--time-limit`."
        return EmptySlot(str(timeout_reason(service)), remedy=remedy, is_final=True)
    if last.spec_version != service.spec_version and not service.spec.mode.is_job:
        if service.update_status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED):
            remedy = f"Resume the update: `pyswarm service update --resume {name}`."
            return EmptySlot("the update that would replace its task is paused", remedy=remedy)
        return _unavailable_node(snapshot, slot) or EmptySlot("it waits for its turn in the update")
    policy = effective_restart_policy(service)
    if last.state is TaskState.COMPLETE and policy.condition in (RestartCondition.NONE, RestartCondition.ON_FAILURE):
        return None
    decision = _decision(service, slot, policy)
    if decision is not None and decision.start_after is None:
        if has_failed_for_good(service, last):
            remedy = (
                "Fix the cause, and run `pyswarm up` to try again. To always restart it, set `restart: on-failure`."
            )
            return EmptySlot("it is not restarted", decision.why, remedy, is_final=True)
        return _slot_without_restart(name, policy, decision)
    if (unavailable := _unavailable_node(snapshot, slot)) is not None:
        return unavailable
    if decision is None or decision.start_after is None or not last.state.is_terminal:
        return None
    return EmptySlot(f"the next attempt is made at {iso_time(decision.start_after)}")


def _decision(service: Service, slot: Slot, policy: RestartPolicy) -> RestartDecision | None:
    """Return the restart policy's decision; None where the policy does not apply."""
    last = slot.newest
    if last.state.is_failure or last.state is TaskState.COMPLETE:
        return restart_after_exit(service, last, now=last.status.timestamp)
    if was_withdrawn(last) or service.spec.mode.global_mode is not None:
        return None
    reason = (
        f"task {last.id} was stopped: {last.stop_why}" if last.stop_why else f"task {last.id} was lost with its node"
    )
    return restart_after_node_loss(policy, now=last.status.timestamp, why=reason)


def _slot_without_restart(name: str, policy: RestartPolicy, decision: RestartDecision) -> EmptySlot:
    start_again = f"Start again once the cause is fixed: `pyswarm service update --force {name}`"
    if policy.condition is RestartCondition.NONE:
        cause, change = "--restart-condition none", "--restart-condition any"
    else:
        cause, change = f"{_limit_text(policy)} is used up", "--restart-max-attempts 0"
    return EmptySlot(cause, decision.why, f"{start_again}; add `{change}` to always restart it.", is_final=True)


def _limit_text(policy: RestartPolicy) -> str:
    window = f" within --restart-window {policy.window_seconds:g}s" if policy.window_seconds else ""
    return f"--restart-max-attempts {policy.max_attempts}{window}"


def _unavailable_node(snapshot: Snapshot, slot: Slot) -> EmptySlot | None:
    """Return why the node of a global service's slot takes no task."""
    node = snapshot.node(slot.key) if isinstance(slot.key, str) else None
    if node is None:
        return None
    name = node_reference(snapshot, node.id)
    if node.status.state is not NodeState.READY:
        return EmptySlot(f"its node {name} is {node.status.state.name.lower()}", remedy=f"See `pyswarm why {name}`.")
    if node.spec.availability is not Availability.ACTIVE:
        return EmptySlot(
            f"its node {name} has availability {node.spec.availability.name.lower()}",
            remedy=f"Let the node take tasks: `pyswarm node update --availability active {name}`.",
        )
    return None
