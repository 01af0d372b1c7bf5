"""Tell a restart, through which a persistent replica keeps its files, from a change (pure)."""

from msgspec.structs import replace

from pyswarm.common.rules.tasks.renewal import was_only_renewed
from pyswarm.manager.core.orchestrator.updates.pending_revision import differs_only_in_placement
from pyswarm.manager.core.tasks.conditions import has_full_disk
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service, Task, revision_id


def is_restarted_with_files(snapshot: Snapshot, service: Service, task: Task) -> bool:
    """Whether the service's current version restarts a task, so that its successor continues with its files."""
    if not task.keeps_files or task.spec_version == service.spec_version:
        return False
    old, new = snapshot.revision_of(task), snapshot.revision(revision_id(service.id, service.spec_version))
    if old is None or new is None:
        return False
    return old.task_template.restarts != new.task_template.restarts and runs_same_containers(service, old, new)


def is_recreated_to_free_disk(snapshot: Snapshot, service: Service, task: Task) -> bool:
    """Whether a user has asked to discard the files of a task on a full disk. Its successor may need their space."""
    if task.spec_version == service.spec_version or not has_full_disk(snapshot.node(task.node_id)):
        return False
    old, new = snapshot.revision_of(task), snapshot.revision(revision_id(service.id, service.spec_version))
    return old is not None and new is not None and is_recreation(old, new) and was_only_renewed(service)


def is_recreation(old: Revision, new: Revision) -> bool:
    """Whether a user has asked for new containers between two revisions, as `up --force-recreate` does."""
    return new.task_template.force_update > old.task_template.force_update


def runs_same_containers(service: Service, old: Revision | None, new: Revision) -> bool:
    """Whether only restarts, and changes for which no task is replaced, lie between two revisions of a service."""
    if old is None or old.id == new.id:
        return old is not None
    spec = replace(service.spec, task_template=replace(new.task_template, restarts=0))
    old = replace(old, task_template=replace(old.task_template, restarts=0))
    return differs_only_in_placement(old, replace(service, spec=spec, ports=new.ports))
