"""`pyswarm up`: show the plan for a Compose project, ask its questions, and print the result. See library/up."""

import json
import sys
from collections.abc import Sequence
from contextlib import nullcontext, redirect_stdout
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from pyswarm.cli.command_classes import COMMON_OPTIONS, OTHER_OPTIONS, Command, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import (
    NOTHING_DEPLOYED,
    discard_writes_option,
    foreground_options,
    other_compose_up_options,
    project_options,
    remove_orphans_option,
)
from pyswarm.cli.commands.compose.questions import ask_about, confirm_discarding, confirm_moves, confirm_uploads
from pyswarm.cli.commands.compose.up_display import UpDisplay, echo_result
from pyswarm.cli.commands.confirmation import yes_option
from pyswarm.cli.commands.following import run_and_follow
from pyswarm.cli.commands.hand_changes import confirm_overwriting
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.flags.types import TIMEOUT
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.replicas import with_scale
from pyswarm.cli.library.projects.running.foreground import ForegroundOptions, without_retries
from pyswarm.cli.library.projects.selection import is_switched_on
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.up.attempt import attempt_up
from pyswarm.cli.library.up.plan import UpOptions
from pyswarm.cli.library.up.result import UpResult, result_json
from pyswarm.cli.settings import Settings
from pyswarm.common.module_table import load_entry
from pyswarm.proto.model.copies import Allow, rehearsal_name

if TYPE_CHECKING:
    from pyswarm.cli.commands.compose.foreground import ForegroundRun


@click.command(
    cls=Command,
    help="Build and deploy the Compose project in this folder. Waits until it serves. If a service fails, all "
    "services return to their previous version.",
)
@option_group(COMMON_OPTIONS)
@click.option("--dry-run", is_flag=True, help="Show the plan, and change nothing")
@yes_option
@remove_orphans_option
@click.option("--scale", multiple=True, metavar="SERVICE=NUM", help="Run NUM replicas, whatever the Compose file says")
@click.option("--no-deps", is_flag=True, help="Do not deploy the services that the named ones depend on")
@click.option(
    "--overwrite-hand-changes", is_flag=True, help="Overwrite what was changed with `service update` and the like"
)
@option_group("Project")
@project_options
@option_group("Images and tasks")
@click.option("--build", is_flag=True, help="Build images even if their files are unchanged, for newer base images")
@click.option("--no-build", is_flag=True, help="Keep the deployed images even if their files have changed")
@click.option(
    "--pull",
    type=click.Choice(["always", "missing", "never"]),
    help="`always` looks tags up again; otherwise a deployed service keeps its digest (default: its pull_policy)",
)
@click.option("--force-recreate", is_flag=True, help="Replace tasks even if their service is unchanged")
@click.option("--no-recreate", is_flag=True, help="Leave deployed services as they are, except for their replicas")
@option_group("Data")
@click.option("--upload-data", is_flag=True, help="Copy local data directories into their new volumes, without asking")
@click.option(
    "--empty-data",
    is_flag=True,
    help="Start new volumes empty instead of copying local data directories, also for folders that have moved",
)
@click.option("--prefer-local", is_flag=True, help="Deploy your version of files that a program has changed too")
@click.option("--prefer-cluster", is_flag=True, help="Keep a program's version of files that you have changed too")
@discard_writes_option
@click.option(
    "-V",
    "--renew-anon-volumes",
    is_flag=True,
    help="Replace tasks, and give them new anonymous volumes; the old volumes stay on their nodes",
)
@click.option("--no-backups", is_flag=True, help="Leave the volumes out of the default backups, as for a preview")
@click.option("--take-over", is_flag=True, help="Replace another project's services even if that detaches their data")
@option_group("Copies of the data")
@click.option("--rehearse", is_flag=True, help="Try the release on an isolated copy of the data, and change nothing")
@click.option("--data-from", metavar="STACK", help="With --name: deploy an isolated preview on a copy of STACK's data")
@click.option(
    "--allow",
    "allowed",
    multiple=True,
    type=click.Choice([each.value for each in Allow]),
    help="Make an exception to the copy's isolation",
)
@option_group("Running tests")
@foreground_options
@option_group(OTHER_OPTIONS)
@click.option("--wait/--no-wait", default=True, help="Wait until the release has succeeded or was undone (default)")
@click.option("--wait-timeout", type=TIMEOUT, default=0, help="Fail after this time")
@click.option("-q", "--quiet", "--quiet-build", "--quiet-pull", is_flag=True, help="Suppress progress output")
@click.option("--format", "format_", type=click.Choice(["json"]), help="Print the plan and the result as JSON")
@click.option("-d", "--detach", is_flag=True, help="No effect: `up` exits once the services are up")
@other_compose_up_options
@click.argument("services", metavar="[SERVICE...]", nargs=-1)
@pass_settings
def up(
    settings: Settings,
    /,
    project_options: ProjectOptions,
    foreground_options: ForegroundOptions,
    format_: str | None,
    yes: bool,
    upload_data: bool,
    empty_data: bool,
    prefer_local: bool,
    prefer_cluster: bool,
    discard_writes: bool,
    overwrite_hand_changes: bool,
    remove_orphans: bool | None,
    pull: str | None,
    data_from: str | None,
    scale: Sequence[str],
    detach: bool,  # noqa: ARG001 - accepted because Compose's users type it
    wait_timeout: float,
    quiet: bool,
    **flags: Any,
) -> int:
    if upload_data and empty_data:
        raise click.UsageError("--upload-data and --empty-data cannot be combined")
    if prefer_local and prefer_cluster:
        raise click.UsageError("--prefer-local and --prefer-cluster cannot be combined")
    for pair in (("build", "no_build"), ("force_recreate", "no_recreate"), ("no_recreate", "renew_anon_volumes")):
        if all(flags[name] for name in pair):
            raise click.UsageError("--{} and --{} cannot be combined".format(*pair).replace("_", "-"))
    if data_from == "":  # with an unset shell variable, the preview would not be isolated
        raise click.UsageError("--data-from needs the name of a stack")
    if flags["rehearse"] and foreground_options.is_enabled:
        raise click.UsageError("--rehearse cannot be combined with --exit-code-from or --abort-on-container-exit")

    project = load_project(replace(project_options, services=flags["services"]))
    project = with_scale(project, scale)
    options = UpOptions(
        remove_orphans=is_switched_on(project, "COMPOSE_REMOVE_ORPHANS") if remove_orphans is None else remove_orphans,
        upload_data=_answer(no=empty_data, yes=upload_data or yes),
        discard_writes=discard_writes or yes,
        prefers_local=_answer(no=prefer_cluster, yes=prefer_local),
        reverts_hand_changes=overwrite_hand_changes or yes,
        accepts_moves=yes or empty_data,
        pull=pull or "",
        data_from=data_from or "",
        wait_seconds=wait_timeout,
        **flags,
    )

    display = UpDisplay(quiet=quiet)

    if foreground_options.is_enabled:
        project = without_retries(project, foreground_options.exit_code_from)
        # Its imports would slow every other `up` down.
        run_type: type[ForegroundRun] = load_entry(".compose.foreground:ForegroundRun", "pyswarm.cli.commands")
        foreground = run_type(settings, project, options, foreground_options, display)
        with foreground.stopping_on_error():
            return ask_and_run(settings, project, options, display, foreground).exit_code

    with redirect_stdout(sys.stderr) if format_ else nullcontext():
        result = ask_and_run(settings, project, options, display)
    if format_:
        click.echo(json.dumps(result_json(result), ensure_ascii=False))
    if result.error is not None:
        raise result.error
    return 0


def _answer(*, no: bool, yes: bool) -> bool | None:
    """Return what the flags answer to a question, or None if the user must be asked. `no` outweighs `--yes`."""
    if no:
        return False
    return True if yes else None


def ask_and_run(
    settings: Settings,
    project: Project,
    options: UpOptions,
    display: UpDisplay,
    foreground: "ForegroundRun | None" = None,
) -> UpResult:
    """Questions are asked between two runs of the event loop. The plan is then made again, with the answers."""
    previous: Summary | None = None
    stack = rehearsal_name(project.name) if options.rehearse else project.name
    advice = f"The managers finish the release, or undo it. `pyswarm stack abort {stack}` undoes it now."
    if options.rehearse:
        advice = f"The managers finish the rehearsal, and remove its copy. `pyswarm stack rm {stack}` ends it now."
    while True:
        result = run_and_follow(
            attempt_up(settings, project, options, display, previous=previous, foreground=foreground),
            status_command=f"pyswarm stack wait {stack}",
            advice=advice,
        )
        if isinstance(result, UpResult):
            echo_result(result)
            return result

        previous = result.summary
        if result.moves:
            confirm_moves(result.moves)
            options = replace(options, accepts_moves=True)
        if result.hand_changes:
            confirm_overwriting(result.hand_changes, flag="--overwrite-hand-changes")
            options = replace(options, reverts_hand_changes=True)
        if result.uploads:
            options = replace(options, upload_data=confirm_uploads(result.uploads))
        if result.conflicts:
            options = replace(options, local_wins=ask_about(result.conflicts))
        if result.writes:
            confirm_discarding(result.writes, outcome=NOTHING_DEPLOYED)
            options = replace(options, discard_writes=True)
