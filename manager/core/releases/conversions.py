"""Find the services whose new version may have converted their data, so that no undo may follow (pure).

Nothing shows whether a program has changed its files' format. Three signs count: it is still at work on them, its
author has said with `failure_action: pause` that the previous version must not start by itself, or it has never served
and the restore of its volumes has failed (manager/features/restore_points/conversions.py).
"""

from msgspec.structs import replace

from pyswarm.common.rules.convergence.watch import is_checked, is_listening
from pyswarm.common.rules.storage.mount_claims import writes_data
from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.manager.core.orchestrator.stopping import reconcile_stopped
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.releases import Baseline, Rollout
from pyswarm.proto.model.spec import container_images_of, mounts_of
from pyswarm.proto.model.states import FailureAction, TaskState
from pyswarm.proto.model.volumes import VolumeOperation


def converting_services(snapshot: Snapshot, baseline: Baseline) -> frozenset[str]:
    """Return the services in which the first task of a new image runs on their data."""
    return frozenset(
        service.spec.name
        for service in _with_new_image_on_data(snapshot, baseline)
        if _first_attempts(snapshot, service)
    )


def starting_services(snapshot: Snapshot, baseline: Baseline) -> frozenset[str]:
    """Return the converting services with a task that has neither passed a check nor opened a port."""
    return frozenset(
        service.spec.name
        for service in _with_new_image_on_data(snapshot, baseline)
        if not all(_has_come_up(service, task) for task in _first_attempts(snapshot, service))
    )


def pinned_services(snapshot: Snapshot, baseline: Baseline) -> frozenset[str]:
    """Return the services that must not go back by themselves, because a new image has started on their data."""
    former_versions = {former.name: former.spec_version for former in baseline.services}
    paused = frozenset(
        service.spec.name
        for service in _with_new_image_on_data(snapshot, baseline)
        if service.spec.update_config.failure_action is FailureAction.PAUSE
        if _started_tasks(snapshot, service, since_version=former_versions[service.spec.name] + 1)
    )
    return paused | {former.name for former in baseline.services if former.had_restore_error}


def unrestored_services(snapshot: Snapshot, rollout: Rollout) -> list[Service]:
    """Return the services that a release waits for, and that `stop_former_version` has stopped."""
    services = (snapshot.service(check.service_id) for check in rollout.checks)
    return [service for service in services if service is not None and service.restore_error]


def stop_former_version(snapshot: Snapshot, guard: VolumeOperation, error: str) -> Plan:
    """Return the changes that go with the failure of a conversion's restore, which releases the old version's tasks."""
    service = snapshot.service_by_name(guard.label)
    if service is None:
        return Plan()

    revisions = (snapshot.revision_of(task) for task in snapshot.tasks_of_service(service.id) if task.is_live)
    templates = [service.spec.task_template, *(revision.task_template for revision in revisions if revision)]
    if guard.former_images not in map(container_images_of, templates):
        return Plan()  # a later release has brought another version

    stopped = replace(service, is_stopped=True, restore_error=error)
    return Plan((Update(stopped), *reconcile_stopped(snapshot, stopped).changes))


def _with_new_image_on_data(snapshot: Snapshot, baseline: Baseline) -> list[Service]:
    """A project's folders do not count: an undo restores their files."""
    services = []
    for former in baseline.services:
        service = snapshot.service_by_name(former.name)
        if (
            service is None
            or former.spec is None
            or former.is_step
            or container_images_of(service.spec.task_template) == container_images_of(former.spec.task_template)
        ):
            continue
        if any(writes_data(mount) and not mount.merge_image for mount in mounts_of(service.spec.task_template)):
            services.append(service)
    return services


def _first_attempts(snapshot: Snapshot, service: Service) -> list[Task]:
    tasks = _started_tasks(snapshot, service, since_version=service.spec_version)
    return [task for task in tasks if task.is_live and not tracker_of(task).restarts]


def _started_tasks(snapshot: Snapshot, service: Service, *, since_version: int) -> list[Task]:
    tasks = snapshot.tasks_of_service(service.id)
    return [task for task in tasks if task.spec_version >= since_version and _has_started(task)]


def _has_started(task: Task) -> bool:
    has_ended_by_itself = task.state in (TaskState.FAILED, TaskState.COMPLETE)
    return TaskState.STARTING <= task.state <= TaskState.RUNNING or has_ended_by_itself or task.status.running_at > 0


def _has_come_up(service: Service, task: Task) -> bool:
    return task.state is TaskState.RUNNING and (is_checked(service, task) or is_listening([task]))
