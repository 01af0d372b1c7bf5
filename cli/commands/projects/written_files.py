"""Ask before `up` or `down` discards what programs have written into shipped folders."""

import asyncio
from collections.abc import Iterator, Sequence

import click

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.written_files import written_files
from pyswarm.cli.commands.projects.options import confirm
from pyswarm.cli.records import TaskList
from pyswarm.common.specs.image_mounts import describe_written_files, has_writable_image_mount
from pyswarm.proto.model.objects import Service, WrittenFiles


async def describe_writes(client: ControlClient, services: Sequence[Service]) -> list[str]:
    """Return a line for each task of these services that has written files, or whose node cannot tell."""
    writers = [service for service in services if has_writable_image_mount(service.spec.task_template)]
    if not writers:
        return []
    lines = []
    for tasks in await asyncio.gather(*(written_files(client, service.id) for service in writers)):
        for task in tasks:
            if task.count:
                files = WrittenFiles(task.paths, task.count, task.error)
                lines.append(f"{task.task_name} wrote {describe_written_files(files)}")
            else:
                lines.append(f"{task.task_name} may have written files: {task.error}")
    return lines


def describe_discarded(before: TaskList, after: TaskList) -> Iterator[str]:
    """Yield a warning for each task that has run and ended meanwhile, such as a one-time step, and wrote files."""
    earlier = {task.id for task in before.tasks}
    for task in after.tasks:
        service, files = after.services.get(task.service_id), task.status.discarded_files
        if task.id not in earlier and service is not None and files is not None:
            yield (
                f"what service {service.spec.name} wrote into shipped folders ended with its task: "
                f"{describe_written_files(files)}. To keep such files, mount their directory as data."
            )


def describe_loss(writes: Sequence[str]) -> str:
    return "\n".join(("files that programs wrote into shipped folders would be discarded:", *writes))


def confirm_discarding(writes: Sequence[str]) -> None:
    """Raises FailedPrecondition without a terminal, and ends the command if the user declines."""
    keep = "To keep them, copy them first: `pyswarm service cp TASK:PATH .`."
    if not confirm(describe_loss(writes), "Discard them?", remedy=f"{keep} To discard them, add --discard-writes."):
        raise click.ClickException(f"nothing was changed\n{keep}")
