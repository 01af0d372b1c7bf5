"""Build the explanation that `pyswarm why` prints for a stack: its release, and the services that are not up (pure)."""

from pyswarm.common.rules.releases import (
    data_advice,
    describe_hand_changes,
    describe_lock,
    describe_maintenance,
    describe_release,
    unrestored_advice,
)
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.releases.data_switch import switch_advice
from pyswarm.manager.core.releases.hand_changes import changed_services
from pyswarm.manager.core.releases.history import rollback_target
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.releases import Phase, Stack


def explain_stack(snapshot: Snapshot, stack: Stack, *, now: float) -> Explanation:
    shown = [status for status in stack.history if status.number >= stack.current or not status.is_finished]
    releases = [describe_release(stack.id, status) for status in reversed(shown)]
    state, *facts = releases or ["it has no release: its services were created one by one"]
    remedies = []

    assessor = Assessor(snapshot, now=now)
    services = sorted(snapshot.services_of_stack(stack.id), key=lambda service: service.spec.name)
    for service in services:
        health = assessor.assess(service).health
        if health.state not in (HealthState.SERVING, HealthState.COMPLETED):
            facts.append(f"{service.spec.name}: {health.text or health.state}")
            remedies.append(f"See `pyswarm why {service.spec.name}`.")
    facts += describe_hand_changes(changed_services(snapshot, stack.id))

    if stack.lock is not None:
        facts.append(describe_lock(stack.id, stack.lock))
    if stack.maintenance is not None:
        facts.append(describe_maintenance(stack.id, stack.maintenance))
        remedies.append(f"`pyswarm stack maintenance off {stack.id}` ends the maintenance.")
    if stack.is_switching_data:
        remedies.append(switch_advice(snapshot, stack))
    elif stack.is_releasing:
        remedies.append(
            f"`pyswarm stack wait {stack.id}` follows the release, and `pyswarm stack abort {stack.id}` undoes it."
        )
    elif unrestored := [service for service in services if service.restore_error]:
        remedies += map(unrestored_advice, unrestored)
    elif shown and shown[-1].phase == Phase.FAILED:
        rollback = f", or run `pyswarm stack rollback {stack.id}`" if rollback_target(snapshot, stack) else ""
        remedies.append(f"Deploy it again{rollback}.")
        if advice := data_advice(stack.id, shown[-1]):
            remedies.append(advice)
    return Explanation("stack", stack.id, stack.id, state, tuple(facts), remedies=tuple(remedies))
