"""`pyswarm compose …`: the group, with Compose's options before the verb. Each verb is imported when it is used."""

import click

from pyswarm.cli.command_classes import Command, CommandGroup
from pyswarm.cli.commands.projects.options import GROUP_OPTIONS_KEY, project_options
from pyswarm.cli.lazy_group import Lazy
from pyswarm.cli.projects.loading import ProjectOptions

_LAZY = {
    "up": Lazy(".projects.up:up", "Build and deploy the Compose project in this folder, and wait until it serves."),
    "down": Lazy(".projects.down:down", "Remove the services and networks of a Compose project."),
}


class _ComposeGroup(CommandGroup, Command):
    """Its own options have Docker's syntax too."""


@click.group(cls=_ComposeGroup, lazy=_LAZY, help="Manage a Compose project, with the commands of Docker Compose.")
@project_options
@click.pass_context
def compose(ctx: click.Context, /, project_options: ProjectOptions) -> None:
    ctx.meta[GROUP_OPTIONS_KEY] = project_options
