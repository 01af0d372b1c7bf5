"""The options that `up` and `down` share, and their questions to the user."""

import functools
from collections.abc import Callable, Iterable
from typing import Any, Final

import click

from pyswarm.cli.command_classes import all_of
from pyswarm.cli.commands.confirmation import ask, has_terminal
from pyswarm.cli.flags.types import whole_timeout
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.library.projects.loading import ProjectOptions
from pyswarm.cli.library.projects.running.foreground import ForegroundOptions
from pyswarm.common.printable import escape_message
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Service

GROUP_OPTIONS_KEY: Final = "pyswarm.project_options"

NOTHING_CHANGED: Final = "nothing was changed"
NOTHING_DEPLOYED: Final = "nothing was deployed"
"""For the questions of `up`, which may have moved a service's files into a volume by then (conversion.py)."""

_PROJECT_OPTIONS = all_of(
    click.option(
        "-f",
        "--file",
        "files",
        multiple=True,
        metavar="FILE",
        help="Compose file (default: compose.yaml and its override)",
    ),
    click.option(
        "-p",
        "--project-name",
        "--name",
        "name",
        default="",
        metavar="NAME",
        help="Name of the stack (default: the project's); another name gives a separate copy",
    ),
    click.option(
        "--project-directory",
        "directory",
        default="",
        metavar="DIR",
        help="Directory in which relative paths start (default: that of the first Compose file)",
    ),
    click.option(
        "--env-file", "env_files", multiple=True, metavar="FILE", help="Read variables from a file instead of .env"
    ),
    click.option("--profile", "profiles", multiple=True, metavar="NAME", help="Activate a profile"),
)

discard_writes_option = click.option(
    "--discard-writes", is_flag=True, help="Do not ask before replacing or discarding files that programs wrote"
)
remove_orphans_option = click.option(
    "--remove-orphans/--keep-orphans",
    default=None,
    help="Remove services that the Compose file no longer defines (default: COMPOSE_REMOVE_ORPHANS)",
)
timeout_option = click.option(
    "-t",
    "--timeout",
    type=whole_timeout(minimum=0),
    help="Fail if a service's stop_grace_period is shorter, because that is what applies",
)

_FOREGROUND_OPTIONS = all_of(
    click.option(
        "--exit-code-from",
        default="",
        metavar="SERVICE",
        help="Like --abort-on-container-exit, but exit with this service's status",
    ),
    click.option(
        "--abort-on-container-exit",
        is_flag=True,
        help="Show the output until a container exits, stop the services, and exit with its status",
    ),
    click.option("--abort-on-container-failure", is_flag=True, help="The same, but only for a status other than 0"),
    click.option("--attach", multiple=True, metavar="SERVICE", help="Follow only this service's output and exit"),
    click.option("--no-attach", multiple=True, metavar="SERVICE", help="Ignore this service's output and exit"),
    click.option("--attach-dependencies", is_flag=True, help="Also follow the dependencies of the named services"),
    click.option("--no-color", is_flag=True, help="Produce monochrome output"),
    click.option("--no-log-prefix", is_flag=True, help="Do not print the container's name before each line"),
    click.option("--timestamps", is_flag=True, help="Show timestamps"),
)
other_compose_up_options = all_of(
    click.option("--menu/--no-menu", hidden=True, expose_value=False),
    unsupported_option("--no-start", is_flag=True, remedy="Use `pyswarm compose build`, or `up --dry-run`."),
    unsupported_option("--timeout", "-t", remedy="Set stop_grace_period in the Compose file."),
    unsupported_option("--watch", "-w", is_flag=True, remedy="Use `pyswarm compose watch`."),
)


def project_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that select a project, and pass them to the command as `project_options`."""

    @functools.wraps(command)
    def with_project(*args: Any, **options: Any) -> Any:
        before = group_options()
        values = {name: options.pop(name) or getattr(before, name) for name in ("name", "directory")}
        values |= {name: getattr(before, name) + options.pop(name) for name in ("files", "env_files", "profiles")}
        return command(*args, project_options=ProjectOptions(**values), **options)

    return _PROJECT_OPTIONS(with_project)


def foreground_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that keep `up` in the foreground, check them, and pass them as `foreground_options`."""

    @functools.wraps(command)
    def with_foreground(*args: Any, **flags: Any) -> Any:
        options = ForegroundOptions(**{name: flags.pop(name) for name in ForegroundOptions.__struct_fields__})
        modes = "--exit-code-from, --abort-on-container-exit or --abort-on-container-failure"
        if options.abort_on_container_exit and options.abort_on_container_failure:
            raise click.UsageError("--abort-on-container-exit and --abort-on-container-failure cannot be combined")
        if (options.attach or options.attach_dependencies) and not options.is_enabled:
            raise click.UsageError(f"`up` attaches only with {modes}. Use `pyswarm compose logs -f SERVICE`.")
        others = {
            "--detach": flags["detach"],
            "--no-wait": not flags["wait"],
            "--wait-timeout": flags["wait_timeout"],
            "--format": flags["format_"],
        }
        if options.is_enabled and (other := next((name for name, value in others.items() if value), "")):
            raise click.UsageError(f"{other} cannot be combined with {modes}")
        return command(*args, foreground_options=options, **flags)

    return _FOREGROUND_OPTIONS(with_foreground)


def group_options() -> ProjectOptions:
    """Return the options before the verb, as in `pyswarm compose -f FILE ps`."""
    options: ProjectOptions = click.get_current_context().meta.get(GROUP_OPTIONS_KEY, ProjectOptions())
    return options


def check_timeout(services: Iterable[Service], timeout: int | None) -> None:
    """Raise FailedPrecondition if stopping the services would kill a program sooner than `--timeout` allows."""
    for service in services:
        if timeout and (grace := service.spec.task_template.container_spec.stop_grace_period_seconds) < timeout:
            raise FailedPrecondition(
                f"--timeout cannot extend the {grace:g} s after which service {service.spec.name} is killed",
                remedy="Nothing was changed. Leave --timeout out, or set stop_grace_period in the Compose file.",
            )


def accepts(risk: str, question: str, *, remedy: str, outcome: str = NOTHING_CHANGED) -> bool:
    """Print a risk and ask about it. Without a terminal, the risk is an error, whose `remedy` names the flags."""
    if has_terminal():
        click.echo(escape_message(risk[0].upper() + risk[1:]), err=True)
    return ask(question, refusal=FailedPrecondition(risk, remedy=f"{outcome.capitalize()}. {remedy}"))
