"""`pyswarm service attach`: connect the local standard streams to a task on any node."""

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.attach import PROXIED_SIGNALS, attach_options
from pyswarm.cli.commands.containers.task_streams import attach_to_task
from pyswarm.cli.commands.shared import container_option
from pyswarm.cli.settings import Settings
from pyswarm.common.values.detach_keys import DetachKeys, parse_keys


@click.command(
    cls=Command,
    help=(
        "Attach standard input, output and error to a running task. The task may be on any node. Exits with the "
        "task's status, with 0 after the detach keys, or with 125 if the stream breaks."
    ),
)
@container_option
@attach_options
@click.argument("target", metavar="TASK")
@pass_settings
def attach(settings: Settings, container: str, detach_keys: str, no_stdin: bool, sig_proxy: bool, target: str) -> int:
    keys, signals = DetachKeys(parse_keys(detach_keys)), PROXIED_SIGNALS if sig_proxy else ()
    return attach_to_task(settings, target, reads_input=not no_stdin, keys=keys, signals=signals, container=container)
