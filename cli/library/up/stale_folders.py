"""Find the volumes that have other files than the services that run with them. A release repairs them.

That happens when another service that shares the folder has merged its own, and was then rolled back alone or removed.
"""

from collections.abc import Mapping, Sequence

from pyswarm.cli.client.storage.stack_volumes import StackVolume
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.specs.storage.image_mounts import merges_of
from pyswarm.proto.model.states import TaskState

StaleVolumes = Mapping[str, Sequence[StackVolume]]
"""By the name of a service."""


def stale_volumes(rows: Sequence[ServiceRow], tasks: TaskList, mounts: DeployedMounts) -> StaleVolumes:
    """Only services with a task that runs with their current files count: the others have yet to merge (pure)."""
    revisions = (tasks.revisions.get(task.revision_id) for task in tasks.tasks if task.state is TaskState.RUNNING)
    running = {revision.service_id: merges_of(revision.task_template) for revision in revisions if revision}
    stale = {}
    for row in rows:
        merges = merges_of(row.spec.task_template)
        names = {key[0] for key, image in merges.items() if mounts.merged.get(key, {image}) != {image}}
        if names and running.get(row.service.id) == merges and not row.spec.mode.is_job:
            stale[row.spec.name] = [volume for volume in mounts.locations if volume.name in names]
    return stale
