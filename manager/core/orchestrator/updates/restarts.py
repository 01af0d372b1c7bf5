"""Tell a restart, through which a persistent replica keeps its files, from a change (pure)."""

from msgspec.structs import replace

from pyswarm.manager.core.legacy.restart_steps import with_restarts_apart
from pyswarm.manager.core.orchestrator.updates.pending_revision import differs_only_in_placement
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service, Task, revision_id
from pyswarm.proto.model.spec import TaskSpec


def is_restarted_with_files(snapshot: Snapshot, service: Service, task: Task) -> bool:
    """Whether the service's current version restarts a task, so that its successor continues with its files."""
    if not task.keeps_files or task.spec_version == service.spec_version:
        return False
    old, new = snapshot.revision_of(task), snapshot.revision(revision_id(service.id, service.spec_version))
    if old is None or new is None:
        return False
    before, after = (with_restarts_apart(service, revision.task_template).restarts for revision in (old, new))
    return before != after and runs_same_containers(service, old, new)


def is_recreation(service: Service, old: Revision, new: Revision) -> bool:
    """Whether a user has asked for new containers between two revisions, as `up --force-recreate` does."""
    before, after = (with_restarts_apart(service, revision.task_template).force_update for revision in (old, new))
    return after > before


def runs_same_containers(service: Service, old: Revision | None, new: Revision) -> bool:
    """Whether only restarts, and changes for which no task is replaced, lie between two revisions of a service."""
    if old is None or old.id == new.id:
        return old is not None
    spec = replace(service.spec, task_template=_without_restarts(service, new.task_template))
    old = replace(old, task_template=_without_restarts(service, old.task_template))
    return differs_only_in_placement(old, replace(service, spec=spec, ports=new.ports))


def _without_restarts(service: Service, template: TaskSpec) -> TaskSpec:
    return replace(with_restarts_apart(service, template), restarts=0)
