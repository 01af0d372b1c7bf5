"""Move a task that still waits for a node to its service's current spec version (pure).

Placement is not part of what a task runs: a running task stays where it is when placement changes, and no update is
needed. But a pending task would keep waiting for a constraint, affinity or per-node limit that has already been
corrected. Since it was never sent to a node, it adopts the current version in place, however that version came about
and even if the service's update is held up. Changes that also affect the container are handled by rolling_update.py.
"""

from msgspec.structs import replace

from pyswarm.common.specs.storage.cluster_volumes import without_cluster_options
from pyswarm.common.specs.storage.image_mounts import without_seeds
from pyswarm.manager.core.orchestrator.updates.in_place import with_in_place_files
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service, Task
from pyswarm.proto.model.spec import Placement, TaskSpec
from pyswarm.proto.model.states import TaskState


def with_current_version(snapshot: Snapshot, service: Service, task: Task) -> Task:
    """Return the task at the service's current spec version, if it is pending and its container is unchanged."""
    if task.spec_version == service.spec_version or task.state >= TaskState.ASSIGNED or not task.is_live:
        return task
    if task.is_prefetching:
        return task  # the new update must take its slot, which still has an outdated task
    revision = snapshot.revision_of(task)
    # A task that is held back (start_order.py) always adopts the current version: no update waits for it to run.
    if task.state is not TaskState.NEW and (revision is None or not differs_only_in_placement(revision, service)):
        return task

    # The user may have copied a host folder to a node that lacked it, and now chosen that node.
    earlier = task.earlier and replace(task.earlier, tracker=replace(task.earlier.tracker, lacked_folders=()))
    return replace(task, spec_version=service.spec_version, earlier=earlier)


def with_version_after_seed_change(snapshot: Snapshot, service: Service, task: Task) -> Task:
    """Return a completed task at the current spec version, if the last change only concerned seed images.

    An outdated task would be replaced whatever its restart policy says, and so a migration would run twice.
    """
    if task.state is not TaskState.COMPLETE or task.spec_version != service.spec_version - 1:
        return task
    revision, template = snapshot.revision_of(task), service.spec.task_template
    if revision is None or revision.ports != service.ports or revision.task_template == template:
        return task
    is_unchanged = without_seeds(revision.task_template) == without_seeds(template)
    return replace(task, spec_version=service.spec_version) if is_unchanged else task


def differs_only_in_placement(revision: Revision, service: Service) -> bool:
    """Whether a revision differs from the service's current spec only in where its tasks may run.

    Files that are replaced in place, the options of cluster volumes, and seed images are ignored too.
    """
    if revision.ports != service.ports:
        return False
    template = _comparable(service.spec.task_template)
    old = with_in_place_files(_comparable(revision.task_template), template)
    return replace(old, placement=Placement()) == replace(template, placement=Placement())


def _comparable(template: TaskSpec) -> TaskSpec:
    return without_cluster_options(without_seeds(template))
