"""`pyswarm compose exec` and `cp`: `service exec` and `service cp`, with Compose's choice of containers."""

import sys
from collections.abc import Sequence
from typing import Any

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import query_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import find_tasks, index_option, select
from pyswarm.cli.commands.containers.cp import copy_options, parse_copy
from pyswarm.cli.commands.containers.exec import command_argument, exec_config, process_options
from pyswarm.cli.commands.containers.task_copy import copy_with_task
from pyswarm.cli.commands.containers.task_streams import execute_in_task
from pyswarm.cli.library.projects.running.members import check_not_paused
from pyswarm.cli.library.projects.running.selected import Selection
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.project_containers import container_state, current_task, replicas_of
from pyswarm.common.values.detach_keys import DetachKeys, parse_keys
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument


@click.command(
    "exec",
    cls=Command,
    help="Execute a command in a running container of a service. Exits with the command's status.",
    context_settings={"allow_interspersed_args": False},
)
@index_option
@click.option("-T", "--no-tty", "--no-TTY", is_flag=True, help="Do not allocate a pseudo-TTY, even in a terminal")
@click.option("-t", "--tty", is_flag=True, hidden=True, expose_value=False)
@click.option("-i", "--interactive/--no-interactive", default=True, hidden=True)
@process_options
@click.argument("service", metavar="SERVICE")
@command_argument
@pass_settings
def execute(
    settings: Settings,
    /,
    index: int,
    no_tty: bool,
    detach_keys: str,
    env: Sequence[str],
    service: str,
    command: Sequence[str],
    **flags: Any,
) -> int:
    selection, keys = select(group_options(), [service]), DetachKeys(parse_keys(detach_keys))
    variables = selection.project.environment if selection.project else {}
    env = [f"{text}={variables[text]}" if text in variables else text for text in env]
    tty = not no_tty and sys.stdin.isatty() and sys.stdout.isatty()
    config = exec_config(command, tty=tty, env=env, **flags)
    task_ids, container = _running_containers(settings, selection, index)
    return execute_in_task(settings, task_ids[0], config, keys, container=container)


@click.command(
    "cp",
    cls=Command,
    help="Copy files/folders between a service and the local filesystem. It copies to all running replicas, and from "
    "the first. Use - to read or write a tar archive on the standard streams.",
)
@index_option
@click.option("--all", is_flag=True, hidden=True, expose_value=False)
@copy_options
@click.argument("source", metavar="[SERVICE:]SOURCE")
@click.argument("target", metavar="[SERVICE:]TARGET")
@pass_settings
def copy(settings: Settings, index: int, archive: bool, follow_link: bool, source: str, target: str) -> int:
    request = parse_copy(source, target, follows_link=follow_link, keeps_owners=archive)
    task_ids, container = _running_containers(settings, select(group_options(), [request.container]), index)
    if source == "-" and len(task_ids) > 1:
        raise InvalidArgument("standard input cannot be copied to several replicas", remedy="Choose one with --index.")
    for task_id in task_ids[:1] if request.is_download else task_ids:
        if status := copy_with_task(settings, request._replace(container=task_id), container=container):
            return status
    return 0


def _running_containers(settings: Settings, selection: Selection, index: int) -> tuple[list[str], str]:
    """Return the tasks of the one selected service in order, and its container in them. Raises FailedPrecondition."""
    members, tasks = query_with(connect(settings), lambda client: find_tasks(client, selection))
    replicas = replicas_of(tasks, members[0].row.service.id) if members else {}
    current = (current_task(history) for number, history in replicas.items() if index in (0, number))
    if task_ids := [task.id for task in current if container_state(task) == "running"]:
        return task_ids, members[0].container
    check_not_paused(tasks, [member.row.spec.name for member in members])
    if not index and (task_ids := query_with(connect(settings), lambda client: _one_off_tasks(client, selection))):
        return task_ids[:1], ""
    raise FailedPrecondition(
        f'service "{selection.keys[0]}" is not running{f" container #{index}" if index else ""}',
        remedy="`pyswarm compose ps -a` shows its containers." if members else "Deploy it with `pyswarm compose up`.",
    )


async def _one_off_tasks(client: ControlClient, selection: Selection) -> list[str]:
    """Return the running tasks that `compose run` has started for the selected service, oldest first."""
    name, rows = (
        stack_service_name(selection.stack, selection.keys[0]),
        await client.services(stack=selection.stack, one_offs=True),
    )
    ids = [row.service.id for row in rows if (job := row.spec.task_template.one_off) and job.service == name]
    tasks = (await client.tasks(service_ids=ids)).tasks if ids else ()
    return [task.id for task in sorted(tasks, key=lambda task: task.created_at) if container_state(task) == "running"]
