"""Find and repair volumes that have other files than the services that run with them.

That happens when another service that shares the folder has merged its own, and was then rolled back alone or removed.
"""

from collections.abc import Mapping, Sequence

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import StackVolume, query_folder
from pyswarm.cli.commands.first_merges import Folders
from pyswarm.cli.projects.mounts import DeployedMounts, fetch_deployed
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.specs.storage.image_mounts import folders_without_image, merges_of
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


async def allow_earlier_files(client: ControlClient, stack: str, stale: StaleVolumes) -> None:
    """Let the next task that starts with each of these volumes merge its files. Raises SwarmError."""
    for volume in {volume for volumes in stale.values() for volume in volumes}:
        await query_folder(client, stack, volume, forgets_order=True)


async def restore_files(
    client: ControlClient,
    stack: str,
    rows: Sequence[ServiceRow],
    tasks: TaskList,
    *,
    before: DeployedMounts,
    restorable: Folders,
) -> list[ServiceRow]:
    """Restart the services whose volumes have become stale since `before`, and return them. Raises SwarmError.

    The nodes have been asked to undo the first merges of the `restorable` folders, which also takes a task's start.
    """
    if not restorable and not any(merges_of(row.spec.task_template) for row in rows):
        return []
    # An earlier deploy may have left a service out. Its older files must not replace that deploy's.
    left_out = stale_volumes(rows, tasks, before)
    rows = [row for row in rows if row.spec.name not in left_out]
    mounts = await fetch_deployed(client, stack)
    stale, unrestored = stale_volumes(rows, tasks, mounts), restorable & mounts.merged.keys()
    await allow_earlier_files(client, stack, stale)
    restarted = [
        row
        for row in rows
        if (row.spec.name in stale and row.spec.schedule is None)  # a scheduled job would run now
        or (unrestored & folders_without_image(row.spec.task_template) and not row.spec.mode.is_job)
    ]
    for row in restarted:
        await client.restart_service(row.service)
    return restarted
