"""Find the services whose new version may have converted their data, so that no undo may follow (pure).

Nothing shows whether a program has changed its files' format. Two signs count: it is still at work on them, or its
author has said with `failure_action: pause` that the previous version must not start by itself.
"""

from pyswarm.common.rules.convergence.watch import is_checked, is_listening
from pyswarm.common.rules.storage.mount_claims import writes_data
from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.releases import Baseline
from pyswarm.proto.model.spec import container_images_of, mounts_of
from pyswarm.proto.model.states import FailureAction, TaskState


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
    return frozenset(
        service.spec.name
        for service in _with_new_image_on_data(snapshot, baseline)
        if service.spec.update_config.failure_action is FailureAction.PAUSE
        if _started_tasks(snapshot, service, since_version=former_versions[service.spec.name] + 1)
    )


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
