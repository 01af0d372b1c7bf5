"""Describe what tasks wrote into private copies, before `up` or `down` ends them. An old node cannot keep it."""

import asyncio
from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.tasks.written_files import TaskWrites, written_files
from pyswarm.cli.records import TaskList
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.storage.kept_files import RETENTION_DAYS
from pyswarm.common.specs.storage.image_mounts import describe_written_files, has_writable_image_mount
from pyswarm.proto.model.objects import Service, WrittenFiles


class Writes(NamedTuple):
    """`losses` has a line for each task whose files the user must copy or agree to discard."""

    losses: Sequence[str] = ()
    warnings: Sequence[str] = ()


async def describe_writes(
    client: ControlClient, services: Sequence[Service], continuing_ids: Container[str] = ()
) -> Writes:
    """Describe each task of these services that has written files, or whose node cannot tell.

    The next tasks of the services in `continuing_ids` get those files, except on a node that is too old to keep any.
    """
    writers = [service for service in services if has_writable_image_mount(service.spec.task_template)]
    answers = await asyncio.gather(*(written_files(client, service.id) for service in writers))
    at_risk = [
        task
        for service, tasks in zip(writers, answers, strict=True)
        for task in tasks
        if not (task.is_kept and service.id in continuing_ids)
    ]
    return classify_writes(at_risk)


def continuing_service_ids(listing: TaskList) -> set[str]:
    """Return the services whose live tasks all keep their files through a stop or a restart."""
    live = [task for task in listing.tasks if task.is_live]
    return {task.service_id for task in live} - {task.service_id for task in live if not task.keeps_files}


def classify_writes(tasks: Sequence[TaskWrites]) -> Writes:
    """Nothing can be copied from a node that is down, so that is never a question."""
    losses, warnings = [], []
    for task in tasks:
        files = describe_written_files(WrittenFiles(task.paths, task.count, task.error))
        line = escape_line(
            f"{task.task_name} wrote {files}"
            if task.count
            else f"{task.task_name} may have written files: {task.error}"
        )
        if task.is_kept:
            warnings.append(f"{line}. No later task gets them; the node keeps them for {RETENTION_DAYS} days.")
        elif task.is_down:
            warnings.append(f"{line}. That node discards them when it returns, unless it is upgraded first.")
        else:
            losses.append(line)
    return Writes(losses, warnings)


def describe_discarded(before: TaskList, after: TaskList) -> Iterator[str]:
    """Yield a warning for each task that has run and ended meanwhile, such as a one-time step, and lost files."""
    earlier = {task.id for task in before.tasks}
    for task in after.tasks:
        service, files = after.services.get(task.service_id), task.status.discarded_files
        if task.id not in earlier and service is not None and files is not None and not files.is_kept:
            yield (
                f"what service {service.spec.name} wrote into shipped folders ended with its task: "
                f"{describe_written_files(files)}. To keep such files, mount their directory as data."
            )


def describe_loss(writes: Sequence[str]) -> str:
    return "\n".join(("files that programs wrote into shipped folders would be discarded:", *writes))
