"""One attempt at `up`: make the plan (planning.py), and either return its questions or submit it (submission.py).

The caller adds the answers to the options and makes another attempt, since answers change the plan.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.storage.stack_volumes import list_stack_volumes
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.library.projects.mounts import Upload
from pyswarm.cli.library.projects.running.members import check_not_paused
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.projects.summary_output import first_few
from pyswarm.cli.library.up.conflicts import Conflict, record_choices
from pyswarm.cli.library.up.conversion import Conversion, convert, plan_conversions
from pyswarm.cli.library.up.lab_target import announce_lab
from pyswarm.cli.library.up.moved_folders import describe_moves
from pyswarm.cli.library.up.plan import ProjectPlan, UpOptions, read_stack
from pyswarm.cli.library.up.planning import plan_project
from pyswarm.cli.library.up.progress import UpProgress
from pyswarm.cli.library.up.rehearsal import rehearse
from pyswarm.cli.library.up.result import UpResult, finish
from pyswarm.cli.library.up.submission import Outcome, Submitter, prepare_folders, watch_release
from pyswarm.cli.library.up.written_files import (
    Writes,
    describe_discarded,
    describe_loss,
    describe_writes,
)
from pyswarm.cli.library.volumes.kept_warnings import kept_warnings, warn_after_failure
from pyswarm.cli.records import StackDeploy
from pyswarm.cli.settings import Settings
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.releases import describe_overwriting
from pyswarm.common.rules.storage.kept_files import has_writable_folder
from pyswarm.common.values.human import size


class Questions(Struct, frozen=True):
    """What the user must decide before the plan is made again and carried out. That may be nothing."""

    summary: Summary
    uploads: Sequence[Upload]
    writes: Sequence[str]
    conflicts: Sequence[Conflict] = ()
    moves: Sequence[str] = ()
    hand_changes: Sequence[str] = ()


class Foreground(Protocol):
    """Runs a plan in place of a release that is waited for, as `up --exit-code-from` does."""

    stopped_names: set[str]

    async def run(self, client: ControlClient, plan: ProjectPlan) -> int | None:
        """Return the exit status, or None if the plan must be made again."""


async def attempt_up(
    settings: Settings,
    project: Project,
    options: UpOptions,
    progress: UpProgress,
    *,
    previous: Summary | None = None,
    foreground: Foreground | None = None,
) -> UpResult | Questions:
    """The warnings of the `previous` attempt's plan are not repeated."""
    async with connect(settings) as client:
        await announce_lab(settings)
        plan = await plan_project(settings, client, project, options)

        known = previous.warnings if previous is not None else ()
        notices.warn_each(warning for warning in plan.summary.warnings if warning not in known)
        progress.planned(plan)
        return await _Attempt(settings, client, plan, options, progress, foreground).run(project)


class _Attempt:
    """Carries out one plan, unless the user must be asked first or the plan turns out to be outdated."""

    def __init__(
        self,
        settings: Settings,
        client: ControlClient,
        plan: ProjectPlan,
        options: UpOptions,
        progress: UpProgress,
        foreground: Foreground | None,
    ) -> None:
        self._settings = settings
        self._client = client
        self._plan = plan
        self._options = options
        self._progress = progress
        self._foreground = foreground
        self._stack = plan.summary.stack
        self._submitter = Submitter(settings, client, plan, options, progress)

    async def run(self, project: Project) -> UpResult | Questions:
        plan = self._plan
        options = self._options
        if options.rehearse:
            return await self._rehearse()

        moves = await describe_moves(self._client, project, plan)
        if moves and not (options.accepts_moves or options.dry_run):
            return Questions(plan.summary, uploads=(), writes=(), moves=moves)
        notices.warn_each(moves)
        if plan.reverted_changes and not (options.reverts_hand_changes or options.dry_run):
            return Questions(plan.summary, uploads=(), writes=(), hand_changes=plan.reverted_changes)

        # A conversion is an update of its own, after which the plan no longer fits.
        conversions = list(plan_conversions(self._stack, plan.specs, plan.deployed.rows, plan.deployed.tasks))
        notices.warn_each(map(str, conversions))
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
        notices.warn_each(plan.conflicts.without(local_wins).warnings())

        if self._foreground is not None:
            notices.warn_each(writes.warnings)
            return await self._run_in_foreground(self._foreground)
        if self._is_up_to_date():
            return await self._confirm_unchanged()
        notices.warn_each(writes.warnings)
        return await self._roll_out()

    async def _rehearse(self) -> UpResult | Questions:
        """Only uploads are asked about. The other questions concern the stack's own data, which stays as it is."""
        if self._plan.uploads and not self._options.dry_run:
            return Questions(self._plan.summary, self._plan.uploads, writes=())
        return await rehearse(self._client, self._plan, self._options, self._submitter, self._progress)

    def _plan_again(self) -> Questions:
        return Questions(self._plan.summary, uploads=(), writes=())

    async def _convert(self, conversions: Sequence[Conversion]) -> None:
        volumes = await list_stack_volumes(self._client, self._stack)
        node_ids = {volume.name: volume.node_id for volume in volumes}
        await convert(self._client, conversions, self._plan.summary.services, node_ids, self._progress)

        tasks = await self._client.tasks(stack=self._stack)
        notices.warn_each(await kept_warnings(self._client, self._plan.deployed.tasks, tasks))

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

        notices.warn_each(risks)
        return UpResult(replace(plan.summary, warnings=(*plan.summary.warnings, *risks)), "planned")

    def _conflicts_to_ask(self, local_wins: Mapping[str, bool]) -> list[Conflict]:
        # Scripts that accept the loss of written files are not asked: here, the program's version is even kept.
        if self._options.discard_writes:
            return []
        return [conflict for conflict in self._plan.conflicts.undecided if conflict.name not in local_wins]

    async def _run_in_foreground(self, foreground: Foreground) -> UpResult | Questions:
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
        return await finish(
            self._settings, self._client, plan, plan.deployed, self._options, self._progress, status="unchanged"
        )

    async def _submit_and_watch(self, deploy: StackDeploy) -> Outcome:
        number = await self._submitter.submit(deploy)
        if not self._options.wait:
            return Outcome("submitted")
        if not number:
            return Outcome("deployed")
        return await watch_release(self._client, self._stack, number, self._progress)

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
        notices.warn_each(describe_discarded(before.tasks, after.tasks))
        notices.warn_each(await kept_warnings(self._client, before.tasks, after.tasks))
        return await finish(
            self._settings, self._client, plan, after, self._options, self._progress, status=outcome.status
        )


def describe_uploads(uploads: Sequence[Upload]) -> str:
    lines = (
        f"{upload.source} ({upload.file_count:,} file{'s' * (upload.file_count != 1)}, {size(upload.size_bytes)}) "
        f"to the volume {upload.volume}" + escape_line(f": {first_few(upload.paths)}") * bool(upload.paths)
        for upload in uploads
    )
    return "\n".join(("local data would be uploaded to the cluster:", *lines))
