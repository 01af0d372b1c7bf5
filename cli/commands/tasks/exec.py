"""`pyswarm service exec`: execute a command in one task of a service, or in all of them."""

from collections.abc import Sequence
from typing import Any

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.exec import command_argument, exec_config, exec_options
from pyswarm.cli.commands.containers.task_streams import execute_in_task
from pyswarm.cli.commands.shared import container_option
from pyswarm.cli.commands.tasks.exec_all import execute_in_all_tasks
from pyswarm.cli.settings import Settings
from pyswarm.common.values.detach_keys import DetachKeys, parse_keys
from pyswarm.proto.errors import InvalidArgument


@click.command(
    "exec",
    cls=Command,
    help=(
        "Execute a command in a running task on any node. Given a service, it picks one of its tasks. Exits with the "
        "command's status, with 126 or 127 if it cannot be executed, or with 125 if the stream breaks."
    ),
    context_settings={"allow_interspersed_args": False},
)
@click.option(
    "--all",
    "in_all_tasks",
    is_flag=True,
    help="Run in every task of the service, 8 at a time, and prefix each line with its task",
)
@container_option
@exec_options
@click.argument("target", metavar="SERVICE|TASK")
@command_argument
@pass_settings
def execute(
    settings: Settings,
    /,
    in_all_tasks: bool,
    container: str,
    detach_keys: str,
    target: str,
    command: Sequence[str],
    **flags: Any,
) -> int:
    keys = DetachKeys(parse_keys(detach_keys))
    if not in_all_tasks:
        return execute_in_task(settings, target, exec_config(command, **flags), keys, container=container)
    if flags["tty"]:
        raise InvalidArgument("several tasks cannot share a terminal", remedy="Remove either -t or --all.")
    return execute_in_all_tasks(settings, target, exec_config(command, **flags), container=container)
