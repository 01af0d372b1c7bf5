"""Find the services whose new version may have converted their data, so that no undo may follow (pure).

Nothing shows whether a program has changed its files' format. Two signs count: it is still at work on them, or its
author has said with `failure_action: pause` that the previous version must not start by itself.
"""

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
        if any(task.is_live and _is_first_attempt(task) for task in _started_tasks(snapshot, service))
    )


def pinned_services(snapshot: Snapshot, baseline: Baseline) -> frozenset[str]:
    """Return the services that must not go back by themselves, because a new image has started on their data."""
    return frozenset(
        service.spec.name
        for service in _with_new_image_on_data(snapshot, baseline)
        if service.spec.update_config.failure_action is FailureAction.PAUSE and _started_tasks(snapshot, service)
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


def _started_tasks(snapshot: Snapshot, service: Service) -> list[Task]:
    current = (task for task in snapshot.tasks_of_service(service.id) if task.spec_version == service.spec_version)
    return [
        task for task in current if TaskState.STARTING <= task.state <= TaskState.RUNNING or _has_ended_by_itself(task)
    ]


def _is_first_attempt(task: Task) -> bool:
    return not tracker_of(task).restarts


def _has_ended_by_itself(task: Task) -> bool:
    return task.state in (TaskState.FAILED, TaskState.COMPLETE)
