"""Compute a node's assignment set, and its difference from the set that was last sent (pure).

A task is assigned from the state ASSIGNED until it is orphaned or deleted. Only the managers' decisions are sent: a
change in the status that the agent itself reports is not a difference.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.template.placeholders import expand_placeholders, has_placeholder
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.manager.core.dispatcher.prefetch import prefetches_on, pull_id
from pyswarm.manager.core.dispatcher.required_volumes import (
    required_volumes_on,
    unrecorded_task_ids,
    with_required_folders,
)
from pyswarm.manager.core.dispatcher.volume_jobs import arriving_images, relocated_volumes_on
from pyswarm.manager.core.operations.registry_logins import logins_for
from pyswarm.manager.core.orchestrator.ended_files import was_deleted_on_request
from pyswarm.manager.core.orchestrator.updates.in_place import effective_template
from pyswarm.manager.core.tasks.deferred_defaults import metadata_access_of
from pyswarm.manager.core.tasks.dependencies import dependency_graph
from pyswarm.manager.core.volumes.locations import locations_on, services_needing
from pyswarm.manager.store.formats import has_older_managers
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.data_locations import StorageKind, UseState
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.networks import FloatingAssignment, MetadataAccess
from pyswarm.proto.model.objects import Cluster, Config, Node, Revision, Secret, Service, Task
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import (
    ConfigReference,
    SecretReference,
    TaskSpec,
    configs_of,
    containers_of,
    images_of,
    payload_id,
    payload_ids_of,
    replaced_files,
    secrets_of,
)
from pyswarm.proto.model.states import FilesFate, TaskState


class AssignedTask(Struct, frozen=True):
    """A task and the revision that defines what to run. `in_place` has the ids of files updated since the revision."""

    task: Task
    revision: Revision
    in_place: tuple[str, ...] = ()
    metadata_access: MetadataAccess = MetadataAccess.DENIED


class LogScope(Struct, frozen=True):
    """What a task's log is found by, also once its service is gone: its stack, and the release that it starts under."""

    stack: str
    release: int


class Dependency(Struct, frozen=True):
    """Something that tasks need on their node besides their assignment. It is sent once for all of them.

    `content` is a secret or config; for a volume, the name of the service whose data it holds (if any) or a
    `RequiredVolume`; for an image or a volume job, its serialized message. The id of registry logins is the image
    reference. For a prefetch, it is the pending task whose images to pull. For `depends_on`, it has service ids.

    A dependency is sent again when its version changes. Secrets and configs have no version because they are immutable.
    Logins, volumes, volume jobs, the floating address and `depends_on` are compared by content.
    """

    kind: str
    """The field of `Assignment` in dispatcher.proto that carries it."""
    id: str
    content: (
        Secret | Config | str | RequiredVolume | bytes | tuple[Login | str, ...] | FloatingAssignment | AssignedTask
    )
    version: int = 0


_COMPARED_BY_CONTENT = ("logins", "volume", "volume_job", "floating", "depends_on")

Dependencies = Mapping[tuple[str, str], Dependency]
"""Keyed by kind and id."""


class AssignmentDiff(Struct, frozen=True):
    """`update` holds new and changed assignments, and `remove` the ids of tasks to forget. `needs` and `remove_needs`
    are the same for dependencies, by kind and id. All are sorted.
    """

    update: tuple[AssignedTask, ...]
    remove: tuple[str, ...]
    needs: tuple[Dependency, ...] = ()
    remove_needs: tuple[tuple[str, str], ...] = ()

    def __bool__(self) -> bool:
        return bool(self.update or self.remove or self.needs or self.remove_needs)


NO_DIFFERENCE = AssignmentDiff((), ())


class Assignments(Struct, frozen=True):
    """One node's assignment set: tasks by id, and the dependencies of those that may still start."""

    tasks: Mapping[str, AssignedTask] = {}
    needs: Dependencies = {}


def affects_assignments(event: Event) -> bool:
    """Whether a task event may change its node's assignments. Most events only record the node's own reports."""
    old, new = event.old, event.object
    if not isinstance(old, Task) or not isinstance(new, Task) or event.action != "update":
        return True
    return _assignment_fields(old) != _assignment_fields(new)


def _assignment_fields(task: Task) -> tuple[object, ...]:
    stop = task.desired_state, task.drain_connections_until
    requests = task.files_fate, task.port_wait, task.keeps_volumes
    return (task.node_id, stop, requests, task.revision_id, _is_assigned(task), task.is_live)


def _is_assigned(task: Task) -> bool:
    return task.state >= TaskState.ASSIGNED and task.state is not TaskState.ORPHANED


def assignments_of(
    snapshot: Snapshot,
    node_id: str,
    *,
    sent: Assignments = Assignments(),  # noqa: B008 - immutable
    held: Collection[str] = (),
    floating: FloatingAssignment | None = None,
    jobs: Mapping[str, bytes] | None = None,
) -> Assignments:
    """Return the assignment set of a node: only its own tasks, never another node's.

    `sent` is an earlier set; tasks that have not changed since are reused from it. `held` are the ids of tasks that are
    to stop, but whose stop must not be sent yet (release.py). Without `jobs`, the node keeps those that it was sent.
    """
    tasks, needs = _tasks_and_payloads(snapshot, node_id, sent, held)
    pulls = [AssignedTask(task, revision) for task, revision in prefetches_on(snapshot, node_id) if pull_id(task)]

    dependencies = [
        *_volume_jobs(jobs, sent),
        *_volumes_on(snapshot, node_id),
        *[Dependency("prefetch", pull_id(pull.task), pull) for pull in pulls],
        *_logins_of(snapshot, node_id, (*tasks.values(), *pulls)),
        *_stop_order_of(snapshot, tasks.values()),
    ]
    if floating is not None:
        dependencies.append(Dependency("floating", "", floating))

    for dependency in dependencies:
        needs[dependency.kind, dependency.id] = dependency
    return Assignments(tasks, needs)


def _tasks_and_payloads(
    snapshot: Snapshot, node_id: str, sent: Assignments, held: Collection[str]
) -> tuple[dict[str, AssignedTask], dict[tuple[str, str], Dependency]]:
    """Return the node's assigned tasks by id, and the secrets and configs of the live ones."""
    tasks: Collection[Task] = snapshot.tasks_of_node(node_id)
    unsent = [task for task in tasks if task.id not in sent.tasks]
    unrecorded_ids = unrecorded_task_ids(snapshot, node_id, unsent)
    if held:
        tasks = [_without_stop(task) if task.id in held else task for task in tasks]

    assigned_tasks: dict[str, AssignedTask] = {}
    payloads: dict[tuple[str, str], Dependency] = {}
    services = filter(None, map(snapshot.service, {task.service_id for task in tasks}))
    is_upgrading = has_older_managers(snapshot)
    metadata_access = {service.id: metadata_access_of(service, is_upgrading=is_upgrading) for service in services}
    for task in tasks:
        previous = sent.tasks.get(task.id)
        # The task of a removed service keeps its access while it stops.
        access = metadata_access.get(task.service_id, previous.metadata_access if previous else MetadataAccess.DENIED)
        if previous is not None and previous.metadata_access is not access:
            previous = None
        if previous is not None and previous.task is task and not _may_change_in_place(previous):
            assigned_tasks[task.id] = previous
            continue

        if not _is_assigned(task) or task.id in unrecorded_ids:
            continue
        revision = snapshot.revision_of(task)
        if revision is None:
            continue

        # Dead tasks in the task history stay assigned, so that the agent keeps their resources.
        assigned = _with_files(snapshot, with_required_folders(snapshot, task, revision), revision)
        assigned_tasks[task.id] = replace(assigned, metadata_access=access)
        if task.is_live:
            payloads |= _dependencies_of(snapshot, assigned.revision.task_template)
    return assigned_tasks, payloads


def _volume_jobs(jobs: Mapping[str, bytes] | None, sent: Assignments) -> list[Dependency]:
    if jobs is None:
        return [need for need in sent.needs.values() if need.kind == "volume_job"]
    return [Dependency("volume_job", id, job) for id, job in jobs.items()]


def _volumes_on(snapshot: Snapshot, node_id: str) -> Iterator[Dependency]:
    """Yield the volumes that the node must keep. A volume may come several times, and its last entry counts."""
    for volume in relocated_volumes_on(snapshot, node_id):
        yield Dependency("volume", volume, "")
    for volume, service_name in service_volumes_on(snapshot, node_id):
        yield Dependency("volume", volume, service_name)
    for volume, required in required_volumes_on(snapshot, node_id).items():
        yield Dependency("volume", volume, required)


def _stop_order_of(snapshot: Snapshot, tasks: Iterable[AssignedTask]) -> Iterator[Dependency]:
    graph = dependency_graph(snapshot, (assigned.task for assigned in tasks))
    for service_id, dependency_ids in graph.items():
        yield Dependency("depends_on", service_id, dependency_ids)


def _logins_of(snapshot: Snapshot, node_id: str, tasks: Iterable[AssignedTask]) -> Iterator[Dependency]:
    """Yield the stored registry logins for the images of live tasks, and of tasks that move here with a volume."""
    revisions = {assigned.revision.id: assigned.revision for assigned in tasks if assigned.task.is_live}
    cluster = snapshot.cluster
    has_cluster_logins = cluster is not None and bool(cluster.logins)

    services_by_image: dict[str, list[Service]] = {}
    for revision in revisions.values():
        service = snapshot.service(revision.service_id)
        if service is not None and (has_cluster_logins or service.logins or revision.task_template.one_off is not None):
            for image in images_of(revision.task_template):
                services_by_image.setdefault(image, []).append(service)
    for image, service in arriving_images(snapshot, node_id):
        services_by_image.setdefault(image, []).append(service)

    for image, services in services_by_image.items():
        if logins := logins_for(snapshot, image, services):
            yield Dependency("logins", image, logins)


def changes_logins(event: Event) -> bool:
    """Whether an event replaces registry logins of a service or of the cluster."""
    old, new = event.old, event.object
    return isinstance(old, Service | Cluster) and isinstance(new, Service | Cluster) and old.logins != new.logins


def changes_metadata_access(event: Event) -> bool:
    old, new = event.old, event.object
    return isinstance(old, Service) and isinstance(new, Service) and metadata_access_of(old) != metadata_access_of(new)


def changes_stop_order(event: Event) -> bool:
    old, new = event.old, event.object
    return isinstance(old, Service) and isinstance(new, Service) and old.spec.depends_on != new.spec.depends_on


def service_volumes_on(snapshot: Snapshot, node_id: str) -> Iterator[tuple[str, str]]:
    """Yield the name of each volume that holds service data, and of that service, even while it has no task there.

    The list is sent to the node, so that pruning there does not treat these volumes as unused.
    """
    node = snapshot.node(node_id)
    for location in locations_on(snapshot, node_id):
        if node is None or location.storage.kind is not StorageKind.VOLUME:
            continue
        for use in location.slots:
            if use.awaits_deploy and use.state is not UseState.LEFT:
                yield location.name_on_node, use.service_name
        for service, _ in services_needing(snapshot, location):
            volume_name = expand_placeholders(location.storage.name, _placeholder_values(service, node))
            # A volume named after a single task is never reused by another.
            if not has_placeholder(volume_name):
                yield volume_name, service.spec.name


def _placeholder_values(service: Service, node: Node) -> dict[str, str]:
    return {
        ".Service.ID": service.id,
        ".Node.ID": node.id,
        ".Node.Hostname": node.description.hostname,
        ".Node.Platform.OS": node.description.platform.os,
        ".Node.Platform.Architecture": node.description.platform.architecture,
    }


def _without_stop(task: Task) -> Task:
    if task.state is not TaskState.RUNNING:
        return task
    desired_state = TaskState.COMPLETE if task.job_iteration else TaskState.RUNNING
    return replace(task, desired_state=desired_state, stop_why="", stop_reason=None)


def _may_change_in_place(assigned: AssignedTask) -> bool:
    """While a task is unchanged, its secrets and configs may be replaced or removed, and its ports become private."""
    template = assigned.revision.task_template
    container = template.container_spec
    has_files = container.secrets or container.configs or (template.companions and payload_ids_of(template))
    return bool(has_files or assigned.revision.ports)


def log_scopes_of_new_tasks(snapshot: Snapshot, tasks: Iterable[AssignedTask]) -> dict[str, LogScope]:
    """Return them by task id, for the tasks that belong to a stack."""
    scopes = {}
    for assigned in tasks:
        task = assigned.task
        service = snapshot.service(task.service_id) if task.state <= TaskState.ASSIGNED else None
        if service is not None and (stack := service.stack):
            scopes[task.id] = LogScope(stack, _release_of(snapshot.stack(stack), assigned.revision))
    return scopes


def _release_of(stack: Stack | None, revision: Revision) -> int:
    if stack is None or (status := stack.status_of(stack.current)) is None:
        return 0
    # A release that is under way may not have reached this service yet.
    is_older = not status.is_finished and revision.created_at < status.submitted_at
    return stack.baseline.number if is_older and stack.baseline else stack.current


def _replaced_files(template: TaskSpec) -> list[SecretReference | ConfigReference]:
    containers = containers_of(template)
    return [file for c in containers if c.secrets or c.configs for file in replaced_files(c)]


def _with_files(snapshot: Snapshot, task: Task, revision: Revision) -> AssignedTask:
    """Return a task's assignment, with the current versions of any files that were updated in place."""
    if not _replaced_files(revision.task_template):
        return AssignedTask(task, revision)
    template = effective_template(snapshot.service(revision.service_id), revision)
    if template is revision.task_template:
        return AssignedTask(task, revision)
    ids = tuple(map(payload_id, _replaced_files(template)))
    return AssignedTask(task, replace(revision, task_template=template), ids)


def replaces_in_place(event: Event) -> bool:
    """Whether a service's event may give running tasks a new version of a file, or change who reaches their ports."""
    old, new = event.old, event.object
    if not isinstance(old, Service) or not isinstance(new, Service) or event.action != "update":
        return False
    return old.ports != new.ports or _replaced_files(old.spec.task_template) != _replaced_files(new.spec.task_template)


def _dependencies_of(snapshot: Snapshot, template: TaskSpec) -> dict[tuple[str, str], Dependency]:
    """Return all containers' secrets and configs. A removed one is left out, and the agent reports it as missing."""
    payloads: list[Secret | Config | None] = [snapshot.secret(r.secret_id) for r in secrets_of(template)]
    payloads += [snapshot.config(r.config_id) for r in configs_of(template)]
    needed = [Dependency("payload", payload.id, payload) for payload in payloads if payload is not None]
    return {(dep.kind, dep.id): dep for dep in needed}


def difference(old: Assignments, new: Assignments) -> AssignmentDiff:
    """Return what to send to a node that was last sent `old`."""
    changed_ids = []
    for id, assigned in new.tasks.items():
        sent = old.tasks.get(id)
        # Most tasks are the very objects that were sent, and need no comparison.
        if sent is not assigned and _assignment_changed(sent, assigned):
            changed_ids.append(id)

    changed_keys = [key for key, need in new.needs.items() if _dependency_changed(old.needs.get(key), need)]
    return AssignmentDiff(
        update=tuple([new.tasks[id] for id in sorted(changed_ids)]),
        remove=tuple(sorted(old.tasks.keys() - new.tasks.keys())),
        needs=tuple([new.needs[key] for key in sorted(changed_keys)]),
        remove_needs=tuple(sorted(old.needs.keys() - new.needs.keys())),
    )


def with_final_updates(snapshot: Snapshot, sent: Assignments, changed: AssignmentDiff) -> AssignmentDiff:
    """Add a last update for each removed task whose files a user has asked to discard. Agents apply removals last."""
    final = [
        replace(assigned, task=replace(assigned.task, desired_state=TaskState.REMOVE, files_fate=FilesFate.DISCARD))
        for assigned in (sent.tasks[id] for id in changed.remove)
        if was_deleted_on_request(snapshot, assigned.task, assigned.revision)
    ]
    return replace(changed, update=(*changed.update, *final)) if final else changed


def _dependency_changed(sent: Dependency | None, current: Dependency) -> bool:
    return (
        sent is None
        or sent.version != current.version
        or (current.kind in _COMPARED_BY_CONTENT and sent.content != current.content)
    )


def _assignment_changed(sent: AssignedTask | None, current: AssignedTask) -> bool:
    return sent is None or _decided_fields(sent) != _decided_fields(current)


def _decided_fields(assigned: AssignedTask) -> tuple[object, ...]:
    task = assigned.task
    requests = task.port_wait, task.required_folders, task.keeps_volumes, assigned.metadata_access
    end = task.desired_state, task.drain_connections_until, task.files_fate
    return end, requests, assigned.revision.id, assigned.in_place, assigned.revision.ports
