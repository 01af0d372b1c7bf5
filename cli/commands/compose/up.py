"""`pyswarm up`: show the plan for a Compose project (planning.py), ask what is risky, and submit it (submission.py)."""

import json
import sys
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, redirect_stdout
from typing import TYPE_CHECKING, Any

import click
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.storage.stack_volumes import list_stack_volumes
from pyswarm.cli.command_classes import COMMON_OPTIONS, OTHER_OPTIONS, Command, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import (
    NOTHING_DEPLOYED,
    accepts,
    discard_writes_option,
    foreground_options,
    other_compose_up_options,
    project_options,
    remove_orphans_option,
)
from pyswarm.cli.commands.confirmation import yes_option
from pyswarm.cli.commands.following import run_and_follow
from pyswarm.cli.commands.hand_changes import confirm_overwriting
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.flags.types import TIMEOUT
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import Upload
from pyswarm.cli.library.projects.replicas import with_scale
from pyswarm.cli.library.projects.running.foreground import ForegroundOptions, without_retries
from pyswarm.cli.library.projects.running.members import check_not_paused
from pyswarm.cli.library.projects.selection import is_switched_on
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.projects.summary_output import first_few, summary_text
from pyswarm.cli.library.up.conflicts import Conflict, ask_about, record_choices
from pyswarm.cli.library.up.conversion import Conversion, convert, plan_conversions
from pyswarm.cli.library.up.lab_target import announce_lab
from pyswarm.cli.library.up.moved_folders import confirm_moves, describe_moves
from pyswarm.cli.library.up.plan import ProjectPlan, UpOptions, read_stack
from pyswarm.cli.library.up.planning import plan_project
from pyswarm.cli.library.up.result import UpResult, finish, result_json
from pyswarm.cli.library.up.submission import Outcome, Submitter, prepare_folders, watch_release
from pyswarm.cli.library.up.written_files import (
    Writes,
    confirm_discarding,
    describe_discarded,
    describe_loss,
    describe_recreation,
    describe_writes,
)
from pyswarm.cli.library.volumes.kept_warnings import kept_warnings, warn_after_failure
from pyswarm.cli.records import StackDeploy
from pyswarm.cli.settings import Settings
from pyswarm.common.module_table import load_entry
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.releases import describe_overwriting
from pyswarm.common.rules.storage.kept_files import has_writable_folder
from pyswarm.common.values.human import size

if TYPE_CHECKING:
    from pyswarm.cli.commands.compose.foreground import ForegroundRun


class Questions(Struct, frozen=True):
    """What the user must decide before the plan is made again and carried out. That may be nothing."""

    summary: Summary
    uploads: Sequence[Upload]
    writes: Sequence[str]
    conflicts: Sequence[Conflict] = ()
    moves: Sequence[str] = ()
    hand_changes: Sequence[str] = ()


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
    scale: Sequence[str],
    detach: bool,  # noqa: ARG001 - accepted because Compose's users type it
    wait_timeout: float,
    **flags: Any,
) -> int:
    if upload_data and empty_data:
        raise click.UsageError("--upload-data and --empty-data cannot be combined")
    if prefer_local and prefer_cluster:
        raise click.UsageError("--prefer-local and --prefer-cluster cannot be combined")
    for pair in (("build", "no_build"), ("force_recreate", "no_recreate"), ("no_recreate", "renew_anon_volumes")):
        if all(flags[name] for name in pair):
            raise click.UsageError("--{} and --{} cannot be combined".format(*pair).replace("_", "-"))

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
        wait_seconds=wait_timeout,
        **flags,
    )

    if foreground_options.is_enabled:
        project = without_retries(project, foreground_options.exit_code_from)
        # Its imports would slow every other `up` down.
        run_type: type[ForegroundRun] = load_entry(".compose.foreground:ForegroundRun", "pyswarm.cli.commands")
        foreground = run_type(settings, project, options, foreground_options)
        with foreground.stopping_on_error():
            return ask_and_run(settings, project, options, foreground).exit_code

    with redirect_stdout(sys.stderr) if format_ else nullcontext():
        result = ask_and_run(settings, project, options)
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
    settings: Settings, project: Project, options: UpOptions, foreground: "ForegroundRun | None" = None
) -> UpResult:
    """Questions are asked between two runs of the event loop. The plan is then made again, with the answers."""
    shown: Summary | None = None
    while True:
        result = run_and_follow(
            attempt_up(settings, project, options, shown, foreground),
            status_command=f"pyswarm stack wait {project.name}",
            advice=f"The managers finish the release, or undo it. `pyswarm stack abort {project.name}` undoes it now.",
        )
        if isinstance(result, UpResult):
            return result

        shown = result.summary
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


async def attempt_up(
    settings: Settings, project: Project, options: UpOptions, shown: Summary | None, foreground: "ForegroundRun | None"
) -> UpResult | Questions:
    async with connect(settings) as client:
        await announce_lab(settings)
        plan = await plan_project(settings, client, project, options)
        _echo_plan(plan, options, shown)
        return await _Attempt(settings, client, plan, options, foreground).run(project)


def _echo_plan(plan: ProjectPlan, options: UpOptions, shown: Summary | None) -> None:
    """Leave out what an earlier attempt has `shown`."""
    summary = plan.summary
    echo_warnings(warning for warning in summary.warnings if shown is None or warning not in shown.warnings)

    if options.prints_result and (shown is None or summary_text(shown) != summary_text(summary)):
        click.echo(summary_text(summary))
        if recreation := describe_recreation(summary, plan.deployed.tasks, recreated=plan.deploy.recreated_services):
            click.echo(recreation)


class _Attempt:
    """Carries out one plan, unless the user must be asked first or the plan turns out to be outdated."""

    def __init__(
        self,
        settings: Settings,
        client: ControlClient,
        plan: ProjectPlan,
        options: UpOptions,
        foreground: "ForegroundRun | None",
    ) -> None:
        self._settings = settings
        self._client = client
        self._plan = plan
        self._options = options
        self._foreground = foreground
        self._stack = plan.summary.stack
        self._submitter = Submitter(settings, client, plan, options)

    async def run(self, project: Project) -> UpResult | Questions:
        plan = self._plan
        options = self._options

        moves = await describe_moves(self._client, project, plan)
        if moves and not (options.accepts_moves or options.dry_run):
            return Questions(plan.summary, uploads=(), writes=(), moves=moves)
        echo_warnings(moves)
        if plan.reverted_changes and not (options.reverts_hand_changes or options.dry_run):
            return Questions(plan.summary, uploads=(), writes=(), hand_changes=plan.reverted_changes)

        # A conversion is an update of its own, after which the plan no longer fits.
        conversions = list(plan_conversions(self._stack, plan.specs, plan.deployed.rows, plan.deployed.tasks))
        echo_warnings(map(str, conversions))
        if conversions and not options.dry_run:
            await self._convert(conversions)
            return self._plan_again()

        writes = await self._writes_at_risk(conversions)
        if options.dry_run:
            return self._finish_dry_run(writes)

        check_not_paused(plan.deployed.tasks, plan.selected)
        local_wins = plan.conflicts.choices(options.local_wins, prefers_local=options.prefers_local)
        undecided = self._conflicts_to_ask(local_wins)
        if plan.uploads or writes.losses or undecided:
            return Questions(plan.summary, plan.uploads, writes.losses, undecided)

        # The answers are stored at once, so that the user is not asked again after a failed build.
        await record_choices(self._client, self._stack, plan.conflicts.files, local_wins)
        echo_warnings(plan.conflicts.without(local_wins).warnings())

        if self._foreground is not None:
            echo_warnings(writes.warnings)
            return await self._run_in_foreground(self._foreground)
        if self._is_up_to_date():
            return await self._confirm_unchanged()
        echo_warnings(writes.warnings)
        return await self._roll_out()

    def _plan_again(self) -> Questions:
        return Questions(self._plan.summary, uploads=(), writes=())

    async def _convert(self, conversions: Sequence[Conversion]) -> None:
        volumes = await list_stack_volumes(self._client, self._stack)
        node_ids = {volume.name: volume.node_id for volume in volumes}
        await convert(self._client, conversions, self._plan.summary.services, node_ids, quiet=self._options.quiet)

        tasks = await self._client.tasks(stack=self._stack)
        echo_warnings(await kept_warnings(self._client, self._plan.deployed.tasks, tasks))

    async def _writes_at_risk(self, conversions: Sequence[Conversion]) -> Writes:
        """Describe what the tasks that this command ends have written into their private copies of folders."""
        if self._options.discard_writes:
            return Writes()

        ending = {service.name for service in self._plan.summary.services if service.replaces_tasks}
        if self._foreground is not None:
            ending |= self._foreground.stopped_names
        # Only a dry run gets here with conversions. They would save the files.
        ending -= {conversion.spec.name for conversion in conversions}

        services = [row.service for row in self._plan.deployed.rows if row.spec.name in ending]
        return await describe_writes(self._client, services)

    def _finish_dry_run(self, writes: Writes) -> UpResult:
        """What a real run would ask about becomes a warning."""
        plan = self._plan
        risks = [describe_uploads(plan.uploads)] if plan.uploads else []
        risks += [describe_overwriting(plan.reverted_changes)] if plan.reverted_changes else []
        risks += plan.conflicts.warnings(is_planned=True)
        risks += writes.warnings
        if writes.losses:
            risks.append(describe_loss(writes.losses))

        echo_warnings(risks)
        return UpResult(replace(plan.summary, warnings=(*plan.summary.warnings, *risks)), "planned")

    def _conflicts_to_ask(self, local_wins: Mapping[str, bool]) -> list[Conflict]:
        # Scripts that accept the loss of written files are not asked: here, the program's version is even kept.
        if self._options.discard_writes:
            return []
        return [conflict for conflict in self._plan.conflicts.undecided if conflict.name not in local_wins]

    async def _run_in_foreground(self, foreground: "ForegroundRun") -> UpResult | Questions:
        exit_code = await foreground.run(self._client, self._plan)
        if exit_code is None:
            return self._plan_again()
        return UpResult(self._plan.summary, "exited", exit_code=exit_code)

    def _is_up_to_date(self) -> bool:
        """Whether there is nothing to deploy and nothing to wait for."""
        summary = self._plan.summary
        if summary.has_changes:
            return False
        return all(self._plan.deployed.states[service.name].is_settled for service in summary.services)

    async def _confirm_unchanged(self) -> UpResult:
        """The managers may still have to record files that now say what runs, or to finish an earlier release."""
        plan = self._plan
        await prepare_folders(self._client, plan)
        outcome = await self._submit_and_watch(plan.deploy)
        if outcome.error is not None:
            return UpResult(plan.summary, outcome.status, (), outcome.error, outcome.failed_service)
        return await finish(self._settings, self._client, plan, plan.deployed, self._options, status="unchanged")

    async def _submit_and_watch(self, deploy: StackDeploy) -> Outcome:
        number = await self._submitter.submit(deploy)
        if not self._options.wait:
            return Outcome("submitted")
        if not number:
            return Outcome("deployed")
        return await watch_release(self._client, self._stack, number, quiet=self._options.quiet)

    async def _roll_out(self) -> UpResult | Questions:
        plan = self._plan
        before = plan.deployed

        if (prepared := await self._submitter.prepare()) is None:
            return self._plan_again()
        outcome = await self._submit_and_watch(prepared[0])
        if outcome.error is not None:
            if any(has_writable_folder(spec.task_template) for spec in (*plan.specs, *before.specs.values())):
                await warn_after_failure(self._client, before.tasks, stack=self._stack)
            return UpResult(plan.summary, outcome.status, (), outcome.error, outcome.failed_service)

        after = await read_stack(self._client, self._stack)
        echo_warnings(describe_discarded(before.tasks, after.tasks))
        echo_warnings(await kept_warnings(self._client, before.tasks, after.tasks))
        return await finish(self._settings, self._client, plan, after, self._options, status=outcome.status)


def confirm_uploads(uploads: Sequence[Upload]) -> bool:
    return accepts(
        describe_uploads(uploads),
        "Upload it? Otherwise the volumes start empty",
        remedy="Add --empty-data to start with empty volumes, or --upload-data to copy the data.",
        outcome=NOTHING_DEPLOYED,
    )


def describe_uploads(uploads: Sequence[Upload]) -> str:
    lines = (
        f"{upload.source} ({upload.file_count:,} file{'s' * (upload.file_count != 1)}, {size(upload.size_bytes)}) "
        f"to the volume {upload.volume}" + escape_line(f": {first_few(upload.paths)}") * bool(upload.paths)
        for upload in uploads
    )
    return "\n".join(("local data would be uploaded to the cluster:", *lines))
