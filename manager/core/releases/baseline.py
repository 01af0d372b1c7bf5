"""Keep a stack's undo log, and plan the return to it (pure).

A service enters the log as it runs, with any changes by hand, just before a release first changes it. The log grows
until a release succeeds, so the undo of one that has superseded another takes back both.
"""

import math
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from pyswarm.common.rules.tasks.renewal import was_only_renewed
from pyswarm.common.specs.storage.image_mounts import with_converted_copies
from pyswarm.manager.core.allocator.port_access import with_confirmed_ports
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.operations.defaults import with_defaults
from pyswarm.manager.core.operations.renewals import with_counters_of
from pyswarm.manager.core.operations.stack_payloads import restore_payloads
from pyswarm.manager.core.operations.stacks import StackChange, StackEdit
from pyswarm.manager.core.releases.checks import ROLLBACK_STATES
from pyswarm.manager.core.releases.deployed_specs import deployed_spec
from pyswarm.manager.core.releases.hand_changes import hand_changes_of
from pyswarm.manager.core.releases.history import replaced_since
from pyswarm.manager.core.tasks.deferred_defaults import BACKUPS, noticeable_defaults
from pyswarm.manager.core.tasks.replica_count import with_current_count
from pyswarm.manager.store.changes import NewId
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import HandChange, Network, Service
from pyswarm.proto.model.releases import Baseline, FormerService, Phase, Rollout, Stack
from pyswarm.proto.model.spec import (
    ServiceSpec,
    mounts_of,
)
from pyswarm.proto.model.states import TaskState, UpdateState


def with_former_state(
    snapshot: Snapshot, baseline: Baseline, rollout: Rollout, changes: Sequence[StackChange]
) -> Baseline:
    """Add what these changes to services and networks are about to overwrite."""
    services = {former.name: former for former in baseline.services}
    created, removed = list(baseline.created_networks), list(baseline.removed_networks)

    for change in changes:
        if change.kind == "service" and change.action != "unchanged":
            service = snapshot.service(change.id)
            if change.name not in services or _was_repaired(snapshot, service):
                services[change.name] = _former(snapshot, change.name, service, rollout)
        elif change.kind == "network" and change.action == "created":
            created.append(change.name)
        elif change.kind == "network" and change.action == "removed" and change.name not in created:
            removed += [network.spec for network in filter(None, [snapshot.find(Network, change.id)])]

    return replace(
        baseline,
        services=tuple(services.values()),
        created_networks=tuple(dict.fromkeys(created)),
        removed_networks=tuple({spec.name: spec for spec in removed}.values()),
    )


def undoable_services(snapshot: Snapshot, baseline: Baseline) -> frozenset[str]:
    """Return the services whose failure is a reason to undo.

    Going back does not help one that did not work before, or that was only restarted, and would block a fix of the
    other services.
    """
    if baseline.was_empty:
        return frozenset()

    def is_undoable(former: FormerService) -> bool:
        service = snapshot.service_by_name(former.name)
        if former.spec is None or service is None:
            return True
        spec = with_counters_of(deployed_spec(snapshot, service), former.spec)
        has_other_payloads = service.previous_spec is not None and not was_only_renewed(service)
        is_changed = spec != former.spec or has_other_payloads or bool(former.deferred_defaults)
        return former.was_working and (is_changed or is_rolled_back(service))

    return frozenset(former.name for former in baseline.services if is_undoable(former))


def undo_edit(snapshot: Snapshot, stack: Stack, *, new_id: NewId, hooks: Sequence[Hooks]) -> StackEdit:
    """One-time steps stay, since their former version would run again. Passwords and allow lists stay too."""
    baseline = stack.baseline
    assert baseline is not None
    specs: Sequence[ServiceSpec] = [
        restored_spec(snapshot, former.spec, is_undo=True)
        for former in baseline.services
        if former.spec is not None and not former.is_step
    ]
    for each in hooks:
        specs = each.revert_stack(snapshot, stack.id, specs) if each.revert_stack else specs

    steps = {former.name for former in baseline.services if former.is_step}
    added = (former for former in baseline.services if former.spec is None)
    existed = {spec.name for spec in baseline.removed_networks}
    return StackEdit(
        name=stack.id,
        services=without_skipped_steps(snapshot, specs, steps),
        payloads=restore_payloads(snapshot, replaced_since(stack, baseline.number), new_id=new_id),
        networks=baseline.removed_networks,
        removed=[f.name for f in added if not (f.is_step and is_running(snapshot, snapshot.service_by_name(f.name)))],
        removed_networks=[name for name in baseline.created_networks if name not in existed],
        is_deploy=False,
        hand_changes={former.name: former.hand_changes for former in baseline.services},
        deferred_defaults={f.name: f.deferred_defaults for f in baseline.services if f.deferred_defaults},
    )


def restored_spec(snapshot: Snapshot, spec: ServiceSpec, *, is_undo: bool) -> ServiceSpec:
    """Undoing an update that has not completed restores what ran, since the scope's rules may be why it failed."""
    if (service := snapshot.service_by_name(spec.name)) is not None:
        spec = with_current_count(snapshot, service, _with_folder_volumes(spec, service.spec))
        spec = with_confirmed_ports(service, spec, is_undo=is_undo)
        if is_undo and service.update_status.state is not UpdateState.COMPLETED:
            return spec
    return with_defaults(snapshot, spec, is_rollback=True)


def without_skipped_steps(
    snapshot: Snapshot, specs: Sequence[ServiceSpec], steps: Collection[str]
) -> list[ServiceSpec]:
    """A service that is created again must not wait for a step that is not going to run."""
    return [
        spec
        if snapshot.service_by_name(spec.name) is not None
        else replace(spec, depends_on=tuple(each for each in spec.depends_on if each.service not in steps))
        for spec in specs
    ]


def is_rolled_back(service: Service) -> bool:
    return service.update_status.state in ROLLBACK_STATES


def is_running(snapshot: Snapshot, service: Service | None) -> bool:
    tasks = snapshot.tasks_of_service(service.id) if service is not None else ()
    return any(task.is_live and task.state >= TaskState.STARTING for task in tasks)


def _with_folder_volumes(spec: ServiceSpec, deployed: ServiceSpec) -> ServiceSpec:
    """A private copy of a folder that has since become a volume stays one, or the return would hide its data."""
    volumes = {mount.target: mount for mount in mounts_of(deployed.task_template) if mount.merge_image}
    with_old_files = [
        replace(volumes[copy.target], merge_image=copy.source, merge_path=f"/{copy.subpath}")
        for copy in mounts_of(spec.task_template)
        if copy.writable and copy.target in volumes
    ]
    return with_converted_copies(spec, with_old_files)


def _former(snapshot: Snapshot, name: str, service: Service | None, rollout: Rollout) -> FormerService:
    if service is None:
        return FormerService(name, is_step=name in rollout.steps)
    return FormerService(
        name,
        deployed_spec(snapshot, service),
        service.hand_changes,
        was_working=name in rollout.working,
        is_step=name in rollout.steps,
        spec_version=service.spec_version,
        # Backups cannot make a service fail, so an undo keeps them.
        deferred_defaults=tuple(name for name in noticeable_defaults(service) if name != BACKUPS),
        had_restore_error=bool(service.restore_error),
    )


def _was_repaired(snapshot: Snapshot, service: Service | None) -> bool:
    """Whether somebody has changed more than its replica count since the last release wrote it.

    A change in the middle of a release that never got a verdict does not count, because that version is unverified.
    """
    if service is None or (stack := snapshot.stack(service.stack)) is None:
        return False
    unverified = [status for status in stack.history if not status.is_finished or status.phase == Phase.SUPERSEDED]

    def is_repair(change: HandChange) -> bool:
        is_mid_release = any(each.submitted_at < change.at <= (each.finished_at or math.inf) for each in unverified)
        return not is_mid_release and not change.field.startswith("mode.")

    return any(map(is_repair, hand_changes_of(snapshot, service)))
