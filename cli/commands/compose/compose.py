"""`pyswarm compose …`: the group, with Compose's options before the verb. Each verb is imported when it is used."""

import click

from pyswarm.cli.command_classes import Command, CommandGroup
from pyswarm.cli.commands.compose.options import GROUP_OPTIONS_KEY, project_options
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.library.projects.loading import ProjectOptions

_LAZY = {
    "up": Lazy(".compose.up:up", "Build and deploy the Compose project in this folder."),
    "run": Lazy(".compose.run:run", "Run a one-off command in a new container of a service."),
    "down": Lazy(".compose.down:down", "Remove the services and networks of a Compose project."),
    "ps": Lazy(".compose.ps:ps", "List the project's containers."),
    "ls": Lazy(".compose.ps:list_projects", "List the running projects."),
    "logs": Lazy(".compose.logs:logs", "Show the output of the project's containers."),
    "exec": Lazy(".compose.exec:execute", "Execute a command in a running container of a service."),
    "cp": Lazy(".compose.exec:copy", "Copy files/folders between a service and the local filesystem."),
    "restart": Lazy(".compose.lifecycle:restart", "Restart services as they are deployed."),
    "stop": Lazy(".compose.lifecycle:stop", "Stop services, and keep them and their data."),
    "start": Lazy(".compose.lifecycle:start", "Start stopped services, with the replicas that they had."),
    "rm": Lazy(".compose.lifecycle:remove", "Remove services that are stopped or have ended."),
    "pause": Lazy(".compose.pause:pause", "Freeze the processes of services."),
    "unpause": Lazy(".compose.pause:unpause", "Let paused services continue."),
    "wait": Lazy(".compose.wait:wait", "Wait until the containers of services have exited."),
    "pull": Lazy(".compose.images:pull", "Look up the services' image tags again, for the next `up`."),
    "build": Lazy(".compose.images:build", "Build the services' images, for the next `up`."),
    "config": Lazy(".compose.config:config", "Check the Compose files, and print them merged and interpolated."),
    "watch": Lazy(".compose.watch:watch", "Run `up`, and again whenever the project's files change."),
    "version": Lazy(".version:version", "Show the client and server versions."),
}
_HEADINGS = (
    Heading("Everyday commands", "up down ps logs exec run watch"),
    Heading("Other commands", "restart stop start pause unpause wait rm build pull cp config ls version"),
)
_ALTERNATIVES = {
    "create": "`pyswarm compose build` and `pull` prepare a deploy, and `up --dry-run` shows it.",
    "kill": "Use `pyswarm compose stop`, or send a signal with `pyswarm compose exec SERVICE kill -SIGNAL 1`.",
    "scale": "Use `pyswarm compose up --scale SERVICE=NUM`.",
    "push": "The cluster stores the images that it builds, and needs no registry.",
    **dict.fromkeys(("port", "images"), "`pyswarm compose ps` shows ports and images."),
    **{verb: f"Use `pyswarm service {verb} PROJECT_SERVICE`." for verb in ("attach", "stats", "top")},
    "volumes": "Use `pyswarm volume ls`.",
    **dict.fromkeys(("commit", "export"), "`pyswarm compose cp SERVICE:PATH -` writes files as a tar archive."),
    "events": "Use `pyswarm events`.",
}
"""Hints for the verbs of Docker Compose that this group lacks."""


class _ComposeGroup(CommandGroup, Command):
    """Its own options have Docker's syntax too."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in _ALTERNATIVES and not ctx.resilient_parsing:
            raise click.UsageError(f"`pyswarm compose` has no command {cmd_name}\n{_ALTERNATIVES[cmd_name]}", ctx)
        return super().get_command(ctx, cmd_name)


@click.group(
    cls=_ComposeGroup,
    lazy=_LAZY,
    headings=_HEADINGS,
    help="Manage a Compose project, with the commands of Docker Compose.",
)
@project_options
@click.option("--ansi", type=click.Choice(["auto", "never", "always"]), help="`never` turns colors and animations off")
@click.option("--progress", type=click.Choice(["auto", "tty", "plain", "quiet"]), help="Type of progress output")
@click.option("--dry-run", is_flag=True, help="Show what `up` or `down` would do, and change nothing")
@click.option("--verbose", is_flag=True, hidden=True)
@click.option("--parallel", type=int, hidden=True, expose_value=False)
@click.option("--compatibility", "--all-resources", is_flag=True, hidden=True, expose_value=False)
@unsupported_option("--workdir", remedy="Use --project-directory.")
@click.pass_context
def compose(
    ctx: click.Context,
    project_options: ProjectOptions,
    ansi: str | None,
    progress: str | None,
    dry_run: bool,
    verbose: bool,
) -> None:
    if dry_run and ctx.invoked_subcommand not in ("up", "down"):
        raise click.BadOptionUsage("--dry-run", "--dry-run applies only to `up` and `down`", ctx)
    if verbose:
        click.echo(
            "--verbose adds no output: `pyswarm why PROJECT_SERVICE` and `pyswarm events` have details.", err=True
        )
    ctx.meta[GROUP_OPTIONS_KEY] = project_options
    # These become the defaults of the verb's own options, where it has them.
    defaults = {
        "dry_run": dry_run,
        "no_color": ansi == "never",
        "progress": progress or ("plain" if ansi == "never" else "auto"),
    }
    ctx.default_map = dict.fromkeys(_LAZY, defaults)
    for verb in ("up", "pull", "watch"):
        ctx.default_map[verb] = defaults | {"quiet": progress == "quiet"}
