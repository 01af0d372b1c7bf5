"""The options that name a migration's machines."""

import sys
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

import click

from pyswarm.cli.client.local.local_only import require_inside_node
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.settings import Settings
from pyswarm.common.platforms import IS_LINUX
from pyswarm.deploy.migrate.machines import LOCAL, connect_fleet
from pyswarm.proto.errors import FailedPrecondition

_OPTIONS = all_of(
    click.option(
        "-m",
        "--machine",
        "names",
        multiple=True,
        default=[LOCAL],
        metavar="[USER@]HOST",
        help=f"A machine's ssh destination, or `{LOCAL}` for this one (the default). Repeat it for each machine",
    ),
    click.option("--ssh-config", default="", metavar="FILE", help="ssh configuration to use instead of ~/.ssh/config"),
    click.option(
        "--docker-socket",
        default="/var/run/docker.sock",
        show_default=True,
        metavar="PATH",
        help="Docker Engine's socket on the machines",
    ),
)


def with_fleet(command: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Add the options, and run the coroutine with the connected `Fleet` as its first argument."""

    @wraps(command)
    def invoke(settings: Settings, names: tuple[str, ...], ssh_config: str, docker_socket: str, **options: Any) -> None:
        if sys.platform == "win32" or (LOCAL in names and not IS_LINUX):
            raise FailedPrecondition(
                "`pyswarm migrate` moves Linux machines, and this is not one",
                remedy="Name the machines with --machine. On Windows, run the command in WSL.",
            )
        if LOCAL in names and not settings.is_remote:
            require_inside_node(settings, "`pyswarm migrate`")
        if LOCAL in names and settings.is_remote:
            raise FailedPrecondition(
                f"`pyswarm migrate` would act on this machine, not on {settings.host or settings.context}",
                remedy="Name the machines with --machine, or use `pyswarm --context default migrate` for this one.",
            )

        async def connected() -> None:
            root = settings.paths.root
            async with connect_fleet(names, root=root, docker_socket=docker_socket, ssh_config=ssh_config) as fleet:
                await command(fleet, **options)

        run(connected())

    return _OPTIONS(pass_settings(invoke))
