"""Say what keeps tasks from getting a node, and what the user can do about it, for `why` (pure).

verdicts.py evaluates the nodes. volume_waits.py and host_folders.py have the remedies for tasks that wait for data.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.manager.api.explain.host_folders import folder_remedies
from pyswarm.manager.api.explain.verdicts import NodeGroup, node_groups, remedies
from pyswarm.manager.api.explain.volume_waits import (
    awaited_volume_nodes,
    data_remedies,
    operation_remedies,
    second_writer_remedies,
    single_node_remedies,
    unreported_node_remedies,
    volume_node_groups,
)
from pyswarm.manager.core.tasks.node_support import NodeSupport
from pyswarm.manager.core.tasks.prefetch import awaits_scheduler
from pyswarm.manager.core.tasks.revisions import active_fallback_revision
from pyswarm.manager.store.changes import Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service, Task, revision_id
from pyswarm.proto.model.states import TaskState


class PlacementAdvice(NamedTuple):
    """`groups` is empty if the filters' verdicts on the nodes are not what decides."""

    groups: tuple[NodeGroup, ...] = ()
    remedies: tuple[str, ...] = ()


def placement_of_task(snapshot: Snapshot, task: Task) -> PlacementAdvice:
    """Explain the first thing that the task waits for. For a live task that has a node, only evaluate the nodes."""
    service = snapshot.service(task.service_id)
    is_waiting = needs_node(task)
    if service is not None and service.hold is not None and is_waiting:
        return PlacementAdvice(remedies=_dependency_remedies(service))
    if not awaits_scheduler(task):
        return PlacementAdvice()  # its node is chosen

    revision = desired_revision(snapshot, task) if is_waiting else snapshot.revision_of(task)
    if revision is not None:
        if has_cluster_mount(revision.task_template):
            return PlacementAdvice()  # the volumes decide its node, and their feature explains that
        if advice := operation_remedies(snapshot, revision, (task,)):
            return PlacementAdvice(remedies=advice)
        if is_waiting and (advice := single_node_remedies(snapshot, revision, (task,))):
            return PlacementAdvice(remedies=advice)
    if advice := second_writer_remedies(snapshot, (task,)):
        return PlacementAdvice(remedies=advice)
    if service is not None and (advice := folder_remedies(snapshot, service, (task,))):
        return PlacementAdvice(remedies=advice)

    if revision is None or not task.is_live:
        return PlacementAdvice()
    if is_waiting:
        return _node_advice(snapshot, revision, (task,))
    return PlacementAdvice(groups=node_groups(_without_task(snapshot, task), revision))


def placement_of_service(snapshot: Snapshot, service: Service, tasks: Sequence[Task]) -> PlacementAdvice:
    """Explain the first thing that its tasks wait for. If none waits, evaluate the nodes for one more task."""
    if service.hold is not None:
        return PlacementAdvice(remedies=_dependency_remedies(service))

    waiting = [task for task in tasks if needs_node(task)]
    revision = revision_to_place(snapshot, service, waiting)
    if revision is not None:
        if has_cluster_mount(revision.task_template):
            return PlacementAdvice()  # the volumes decide its node, and their feature explains that
        if advice := operation_remedies(snapshot, revision, waiting):
            return PlacementAdvice(remedies=advice)
        if advice := single_node_remedies(snapshot, revision, waiting):
            return PlacementAdvice(remedies=advice)
    # A task may also wait for a lost writer or a host folder after it has got its node.
    if advice := second_writer_remedies(snapshot, tasks) or folder_remedies(snapshot, service, tasks):
        return PlacementAdvice(remedies=advice)

    if revision is None:
        return PlacementAdvice()
    # A global service that suits no node has no task that could wait.
    has_no_suitable_node = service.spec.mode.is_per_node and NodeSupport(snapshot, service).has_no_suitable_node
    if waiting or has_no_suitable_node:
        return _node_advice(snapshot, revision, waiting)
    return PlacementAdvice(groups=node_groups(snapshot, revision))


def _node_advice(snapshot: Snapshot, revision: Revision, waiting: Sequence[Task]) -> PlacementAdvice:
    """Evaluate the nodes that have the data of the waiting tasks, or all nodes if no data ties them."""
    if advice := unreported_node_remedies(snapshot, revision, waiting):
        return PlacementAdvice(remedies=advice)
    if volume_nodes := awaited_volume_nodes(snapshot, waiting):
        groups = volume_node_groups(snapshot, revision, volume_nodes)
        return PlacementAdvice(groups, data_remedies(snapshot, revision, volume_nodes))

    groups = node_groups(snapshot, revision)
    return PlacementAdvice(groups, remedies(snapshot, revision, groups))


def _without_task(snapshot: Snapshot, task: Task) -> Snapshot:
    """Return the state as if the task were not placed yet, so that it is no obstacle to itself."""
    return snapshot.with_changes((Delete("task", task.id),), version=snapshot.version + 1)


def _dependency_remedies(service: Service) -> tuple[str, ...]:
    """Return the remedies for a service that waits for its dependencies rather than for a node."""
    if service.hold is not None and service.hold.remedy:
        return (service.hold.remedy,)
    return tuple(
        f"Check the progress of {dep.service}: `pyswarm why {dep.service}`." for dep in service.spec.depends_on
    )


def desired_revision(snapshot: Snapshot, task: Task) -> Revision | None:
    service = snapshot.service(task.service_id)
    return (service and revision_to_place(snapshot, service, (task,))) or snapshot.revision_of(task)


def revision_to_place(snapshot: Snapshot, service: Service, tasks: Iterable[Task]) -> Revision | None:
    """Return the revision that the waiting tasks will run, so that advice omits problems that are already fixed."""
    fallback = active_fallback_revision(snapshot, service)
    if fallback is not None and {task.spec_version for task in tasks if needs_node(task)} == {fallback.spec_version}:
        return fallback
    return snapshot.revision(revision_id(service.id, service.spec_version))


def needs_node(task: Task) -> bool:
    return task.is_live and task.state <= TaskState.PENDING and awaits_scheduler(task)
