"""`pyswarm run` and `create`.

The implementation is in launch.py, so that help and shell completion do not import the clients.
"""

from collections.abc import Callable
from typing import Any, Final

import click

from pyswarm.cli.command_classes import COMMON_OPTIONS, OTHER_OPTIONS, Command, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.flags.option_table import with_option_groups, with_options
from pyswarm.cli.flags.run.options import CREATE_GROUPS, UNSUPPORTED
from pyswarm.cli.settings import Settings
from pyswarm.common.values.detach_keys import DEFAULT_KEYS

_OPTIONS_BEFORE_ARGUMENTS: Final = {"allow_interspersed_args": False, "help_option_names": ["--help"]}
_detach_keys_option = click.option(
    "--detach-keys",
    default=DEFAULT_KEYS,
    metavar="KEYS",
    help=f"Key sequence for detaching from the container (default {DEFAULT_KEYS})",
)


def _image_and_command(command: Callable[..., Any]) -> Callable[..., Any]:
    command_argument = click.argument("command", metavar="[COMMAND [ARG...]]", nargs=-1, type=click.UNPROCESSED)
    return click.argument("image", metavar="IMAGE")(command_argument(command))


@click.command(
    "run",
    cls=Command,
    help=(
        "Run a new container on this node; no cluster is needed. Exits with the container's status, with 125 if it "
        "could not be created, or with 126 or 127 if its command could not be executed."
    ),
    context_settings=_OPTIONS_BEFORE_ARGUMENTS,
)
@option_group(COMMON_OPTIONS)
@click.option("-d", "--detach", is_flag=True, help="Run the container in the background and print its ID")
@with_option_groups(CREATE_GROUPS)
@with_options(UNSUPPORTED)
@option_group(OTHER_OPTIONS)
@_detach_keys_option
@click.option("--sig-proxy/--no-sig-proxy", default=True, help="Proxy received signals to the process (default true)")
@_image_and_command
@pass_settings
def run_container(settings: Settings, /, **arguments: Any) -> int:
    from pyswarm.cli.commands.containers.launch import create_and_start

    return create_and_start(settings, **arguments)


@click.command(
    cls=Command,
    help="Create a new container on this node and print its ID.",
    context_settings=_OPTIONS_BEFORE_ARGUMENTS,
)
@with_option_groups(CREATE_GROUPS)
@with_options(UNSUPPORTED)
@_image_and_command
@pass_settings
def create(settings: Settings, /, **arguments: Any) -> None:
    from pyswarm.cli.commands.containers.launch import create_container

    create_container(settings, **arguments)
