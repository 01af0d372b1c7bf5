"""`pyswarm compose run`: make a one-off job of a service, as `up` would plan it or as it is deployed, and follow it."""

import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout
from functools import partial
from typing import Any, Final, NamedTuple

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.tasks.terminal import require_raw_mode
from pyswarm.cli.command_classes import COMMON_OPTIONS, OTHER_OPTIONS, Command, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.one_off import TerminalRun
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.questions import confirm_uploads
from pyswarm.cli.commands.compose.selection import select
from pyswarm.cli.commands.compose.up import ask_and_run
from pyswarm.cli.commands.compose.up_display import UpDisplay
from pyswarm.cli.commands.confirmation import yes_option
from pyswarm.cli.commands.containers.task_streams import run_stream
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.names import NAME_VARIABLE
from pyswarm.cli.compose.dot_env import parse_dot_env_exactly
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.compose.trees import services_of
from pyswarm.cli.flags.shell_words import words_of
from pyswarm.cli.input_files import read_text
from pyswarm.cli.library.projects.discovery import has_default_files
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import Upload
from pyswarm.cli.library.projects.running.one_off import (
    JobOptions,
    beside_services,
    guests_of,
    job_name,
    job_of,
    with_overrides,
)
from pyswarm.cli.library.projects.volumes.takeover import check_own
from pyswarm.cli.library.stacks.one_off import OneOffCommand, plan_one_off
from pyswarm.cli.library.stacks.request import explaining_refusals
from pyswarm.cli.library.up.conflicts import prepare_merges
from pyswarm.cli.library.up.conversion import plan_conversions
from pyswarm.cli.library.up.moved_folders import describe_moves
from pyswarm.cli.library.up.plan import DeployedStack, ProjectPlan, UpOptions
from pyswarm.cli.library.up.planning import plan_project
from pyswarm.cli.library.up.submission import Submitter
from pyswarm.cli.records import StackDeploy
from pyswarm.cli.settings import Settings
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.specs.start_dependencies import with_dependencies
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.spec import OneOff

_FLAGS_FOR_FILES: Final = {
    "build": "--build",
    "cap_add": "--cap-add",
    "cap_drop": "--cap-drop",
    "labels": "--label",
    "ports": "--publish",
    "pull": "--pull",
    "service_ports": "--service-ports",
    "upload_data": "--upload-data",
    "volumes": "--volume",
}


class _Prerequisites(NamedTuple):
    """What must happen outside the event loop first, since it may ask the user. `absent` are keys of dependencies."""

    absent: Sequence[str]
    uploads: Sequence[Upload]


@click.command(
    cls=Command,
    context_settings={"allow_interspersed_args": False},
    help="Run a one-off command in a new container of a service. It has the service's image, variables, networks and "
    "data. With -p and no Compose file, it is made from the deployed service. Exits with the command's status.",
)
@option_group(COMMON_OPTIONS)
@click.option("--rm", is_flag=True, help="Remove the job when it ends, instead of a day later")
@click.option("-d", "--detach", is_flag=True, help="Run in the background, and print the job's name")
@click.option("-e", "--env", multiple=True, metavar="NAME[=VALUE]", help="Set a variable")
@click.option(
    "-v",
    "--volume",
    "--volumes",
    "volumes",
    multiple=True,
    metavar="MOUNT",
    help="Add a mount; a local folder needs :ro",
)
@click.option("--no-deps", is_flag=True, help="Do not start or wait for the services that it depends on")
@click.option("--build", is_flag=True, help="Build the image first, instead of using the deployed one")
@click.option("--deployed", is_flag=True, help="Use the service as it is deployed, even if there is a Compose file")
@option_group("Process")
@click.option("--entrypoint", metavar="COMMAND", help="Override the entrypoint")
@click.option("-u", "--user", metavar="USER", help="Run as this user name or ID")
@click.option("-w", "--workdir", "working_dir", metavar="DIR", help="Working directory inside the container")
@click.option(
    "--env-from-file",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False, allow_dash=True),
    metavar="FILENAME",
    help="Set variables from a file",
)
@click.option("-i", "--interactive/--no-interactive", default=True, help="Pass standard input on (default)")
@click.option("-T", "--no-tty", "--no-TTY", is_flag=True, help="No terminal (default: one if input and output are)")
@click.option("--cap-add", multiple=True, metavar="NAME", help="Add a Linux capability")
@click.option("--cap-drop", multiple=True, metavar="NAME", help="Drop a Linux capability")
@option_group("Network")
@click.option("-p", "--publish", "ports", multiple=True, metavar="PORT", help="Publish a port")
@click.option("-P", "--service-ports", is_flag=True, help="Publish the service's ports, but not its routes")
@click.option("--use-aliases", is_flag=True, help="Answer to the service's DNS names too")
@option_group(OTHER_OPTIONS)
@click.option("--name", default="", metavar="NAME", help="Call the job PROJECT_NAME")
@click.option("-l", "--label", "labels", multiple=True, metavar="KEY=VALUE", help="Add or override a label")
@click.option("--pull", type=click.Choice(["always", "missing", "never"]), help="As for `up`")
@click.option("--upload-data/--empty-data", default=None, help="Copy local data into new volumes, or not, as for `up`")
@yes_option
@click.option("-q", "--quiet", "--quiet-build", "--quiet-pull", is_flag=True, help="Suppress progress output")
@click.option("-t", "--tty", is_flag=True, hidden=True)
@click.option("--remove-orphans", is_flag=True, hidden=True)
@click.argument("key", metavar="SERVICE")
@click.argument("command", metavar="[COMMAND [ARG...]]", nargs=-1)
@pass_settings
def run(settings: Settings, /, key: str, **flags: Any) -> int:
    if flags["ports"] and flags["service_ports"]:
        raise click.UsageError("--service-ports and --publish cannot be combined")
    if flags["remove_orphans"]:
        raise click.UsageError("--remove-orphans does not apply to `run`: use `pyswarm up --remove-orphans`")
    selection = replace(group_options(), services=(key,))
    if flags["deployed"] or _is_without_files(selection):
        return _run_deployed(settings, select(selection).stack, key, flags)

    project = _load_project(selection)
    if key not in (keys := services_of(project.tree)):
        raise NotFound(f"no such service: {key}", remedy=did_you_mean(key, keys) or "Check the Compose file.")
    service = stack_service_name(project.name, key)
    job = JobOptions(
        name=job_name(project.name, key, flags["name"], SYSTEM_ENTROPY.new_id),
        one_off=OneOff(service, is_attached=not flags["detach"], auto_remove=flags["rm"]),
        has_terminal=_has_terminal(flags),
        reads_input=flags["interactive"],
        use_aliases=flags["use_aliases"],
        no_deps=flags["no_deps"],
        guests=guests_of(project, key),
    )
    names = ("cap_add", "cap_drop", "command", "entrypoint", "labels", "ports", "user", "volumes", "working_dir")
    overrides = {name: flags[name] for name in names if flags[name] not in (None, ())}
    overrides["environment"] = [f"{name}={value}" for name, value in _variables(project.environment, flags).items()]
    changed = with_overrides(project, key, overrides, keeps_ports=flags["service_ports"])
    options = UpOptions(
        services=[key],
        no_deps=True,
        build=flags["build"],
        pull=flags["pull"] or "",
        upload_data=True if flags["yes"] and flags["upload_data"] is None else flags["upload_data"],
        discard_writes=flags["yes"],
        accepts_moves=flags["yes"] or flags["upload_data"] is False,
        wait=False,
    )
    display = UpDisplay(quiet=flags["quiet"])
    attempt = partial(_run, settings, changed, job, display=display, is_named=bool(selection.name))
    starts_dependencies = not job.no_deps
    while not isinstance(result := run_stream(attempt(options, starts_dependencies=starts_dependencies)), int):
        starts_dependencies = False
        if result.absent:
            with redirect_stdout(sys.stderr):  # standard output is the command's alone
                dependencies = replace(options, services=result.absent, no_recreate=True)
                error = ask_and_run(settings, project, dependencies, display).error
            if error is not None:
                raise error
        else:
            options = replace(options, upload_data=confirm_uploads(result.uploads))
    return result


def _load_project(options: ProjectOptions) -> Project:
    try:
        return load_project(options)
    except InvalidArgument as error:
        if _has_files(options):
            raise
        remedy = f"{error.remedy}\n`pyswarm compose -p NAME run` needs no files; `pyswarm compose ls` lists the names."
        raise InvalidArgument(error.message, remedy=remedy) from error


def _is_without_files(options: ProjectOptions) -> bool:
    is_named = options.name or os.environ.get(NAME_VARIABLE)
    return bool(is_named) and not _has_files(options)


def _has_files(options: ProjectOptions) -> bool:
    return bool(options.files or options.directory or has_default_files())


def _run_deployed(settings: Settings, stack: str, key: str, flags: Mapping[str, Any]) -> int:
    for name, flag in _FLAGS_FOR_FILES.items():
        if flags[name]:
            raise click.UsageError(
                f"{flag} needs the project's files: run the command in its folder, without --deployed"
            )

    command = OneOffCommand(
        args=flags["command"],
        entrypoint=None if flags["entrypoint"] is None else words_of("--entrypoint", flags["entrypoint"]),
        env=_variables(os.environ, flags),
        user=flags["user"] or "",
        workdir=flags["working_dir"] or "",
        name=flags["name"],
        is_attached=not flags["detach"],
        auto_remove=flags["rm"],
        has_terminal=_has_terminal(flags),
        reads_input=flags["interactive"],
        use_aliases=flags["use_aliases"],
        no_deps=flags["no_deps"],
    )

    async def plan_and_follow() -> int:
        async with connect(settings) as client:
            plan = await plan_one_off(client, stack, key, command)
            echo_warnings(plan.warnings)
            service_id = await plan.apply(client)
            return await TerminalRun(settings, client, plan.options, quiet=flags["quiet"]).follow(service_id)

    return run_stream(plan_and_follow())


def _has_terminal(flags: Mapping[str, Any]) -> bool:
    if flags["tty"] and flags["no_tty"]:
        raise click.UsageError("--tty and --no-tty cannot be combined")
    if flags["tty"] and flags["interactive"] and not flags["detach"]:
        require_raw_mode()
        if not sys.stdin.isatty():
            raise click.UsageError("the input device is not a TTY: leave out --tty")
    is_possible = sys.platform != "win32" and sys.stdin.isatty() and sys.stdout.isatty()
    return bool(flags["tty"] or (is_possible and not flags["no_tty"]))


def _variables(environment: Mapping[str, str], flags: Mapping[str, Any]) -> dict[str, str]:
    """A name without a value that is not set here keeps the service's value."""
    values: dict[str, str] = {}
    for file in flags["env_from_file"]:
        values |= parse_dot_env_exactly(file, read_text(file), environment, Warnings())
    for name, equals, value in (entry.partition("=") for entry in flags["env"]):
        if equals or name in environment:
            values[name] = value if equals else environment[name]
    return values


async def _run(
    settings: Settings,
    project: Project,
    job: JobOptions,
    options: UpOptions,
    *,
    display: UpDisplay,
    is_named: bool,
    starts_dependencies: bool,
) -> int | _Prerequisites:
    async with connect(settings) as client:
        options = replace(options, one_off=lambda deploy, deployed: _as_job(deploy, deployed, job)[0])
        plan = await plan_project(settings, client, project, options)
        if not is_named:
            check_own(project, list(plan.deployed.specs.values()))
        _check_folders(plan)
        if not options.accepts_moves and (moves := await describe_moves(client, project, plan)):
            raise FailedPrecondition(
                "\n".join(moves),
                remedy="Nothing was changed. Mount the earlier path, or add --empty-data to start without that data.",
            )
        absent = _absent_dependencies(plan, project, job.one_off.service) if starts_dependencies else []
        if absent or plan.uploads:
            return _Prerequisites(absent, plan.uploads)
        with redirect_stdout(sys.stderr):
            deploy = await Submitter(settings, client, plan, options, display).final_deploy()
        await prepare_merges(client, project.name, plan.conflicts)
        deploy, warnings = _as_job(deploy, plan.deployed, job)
        echo_warnings([*plan.summary.warnings, *plan.conflicts.warnings(), *warnings])
        with explaining_refusals(plan.request, deploy.policy):
            changes = (await client.deploy_stack(deploy)).changes
        service_id = next(change.id for change in changes if change.kind == "service")
        return await TerminalRun(settings, client, job, quiet=display.is_quiet).follow(service_id)


def _check_folders(plan: ProjectPlan) -> None:
    """Raise FailedPrecondition for the questions about a project's folders that only `up` can settle."""
    if conversion := next(
        plan_conversions(plan.deploy.name, plan.specs, plan.deployed.rows, plan.deployed.tasks), None
    ):
        problem = f"service {conversion.spec.name} has a private copy of {', '.join(conversion.targets)}"
        raise FailedPrecondition(problem, remedy="Run `pyswarm up` first, which moves it into a volume.")
    if conflicts := plan.conflicts.undecided:
        problem = f"both you and a program have changed {conflicts[0].name}"
        raise FailedPrecondition(problem, remedy="Run `pyswarm up` first, which asks which version to use.")


def _as_job(deploy: StackDeploy, deployed: DeployedStack, options: JobOptions) -> tuple[StackDeploy, list[str]]:
    """Return the request for the job instead of its service, and warnings."""
    (spec,) = deploy.services
    running = [row.spec for row in deployed.rows if row.running]
    job, warnings = beside_services(job_of(spec, options), running)
    return replace(deploy, services=[job], recreated_services=frozenset(), restarted_services=frozenset()), warnings


def _absent_dependencies(plan: ProjectPlan, project: Project, service: str) -> list[str]:
    """Return the keys of the dependencies that must be started. Those that run stay as they are deployed."""
    needed = with_dependencies(plan.request.parsed.services, [service]) - {service}
    present = {row.spec.name for row in plan.deployed.rows if row.desired or row.spec.schedule is not None}
    absent = needed - {name for name in present if not plan.deployed.states[name].has_given_up}
    return [key for key in services_of(project.tree) if stack_service_name(project.name, key) in absent]
