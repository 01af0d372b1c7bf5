"""The second half of `pyswarm up`: build the images, deploy, wait, and undo a deploy that fails.

Builds change no service, and each deploy is one atomic write, so an interrupted `up` can be run again. Each write is
conditional on the stack's version, so that two commands at once neither merge their deploys nor undo each other's.
"""

import math
import sys
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Final, Literal

import click
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.commands.first_merges import Folders, expect_first_merges, first_merges, undoing_first_merges
from pyswarm.cli.commands.following import continues_in_background
from pyswarm.cli.commands.projects.conflicts import prepare_merges
from pyswarm.cli.commands.projects.failure_report import echo_last_output, service_states_text
from pyswarm.cli.commands.projects.plan import DeployedStack, ProjectPlan, UpOptions, read_stack, starting_specs
from pyswarm.cli.commands.projects.seeds import drop_used_seeds
from pyswarm.cli.commands.projects.stale_folders import allow_earlier_files, restore_files
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.commands.stacks.networks import without_implied_network_on_windows
from pyswarm.cli.commands.stacks.request import explaining_refusals
from pyswarm.cli.progress.follow import follow
from pyswarm.cli.progress.reporter import Reporter
from pyswarm.cli.projects.images import build_images, with_images
from pyswarm.cli.projects.steps import stages_of
from pyswarm.cli.records import StackChange, StackDeploy
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.dedicated_task import run_together
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.rules.convergence.failures import rollback_advice
from pyswarm.common.rules.convergence.model import Convergence, Goal, ServiceProgress
from pyswarm.common.rules.convergence.service_state import (
    THOROUGH,
    ServiceState,
    repair_round,
    should_undo,
    were_rolled_back,
)
from pyswarm.common.rules.storage.persistence import is_persistent
from pyswarm.common.rules.tasks.renewal import stale_files_remedy
from pyswarm.common.specs.start_dependencies import awaited_steps, with_dependencies
from pyswarm.common.specs.storage.image_mounts import merges_of
from pyswarm.proto.errors import FailedPrecondition, OutOfSequence, SwarmError
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.spec import images_of

_TIMEOUT_MARGIN_SECONDS: Final = 2.0
"""A watch ends this long before `--wait-timeout`, because a task that is only being watched has not failed."""


class Failure(Struct, frozen=True):
    """Why a service did not come up."""

    goal: Goal
    reason: str
    remedy: str = ""


class Outcome(Struct, frozen=True):
    """`error` is what the command fails with. The status "undone" means that the previous version serves again.

    "outdated" means that nothing was deployed, and that the plan must be made again.
    """

    status: Literal["submitted", "deployed", "undone", "failed", "outdated"]
    error: SwarmError | None = None
    failed_service: str = ""


class Rollout:
    """Carries out one plan."""

    def __init__(self, settings: Settings, client: ControlClient, plan: ProjectPlan, options: UpOptions) -> None:
        self._settings = settings
        self._client = client
        self._plan = plan
        self._options = options
        self._stack = plan.deploy.name
        self._version = plan.deploy.unchanged_since
        self._steps = awaited_steps(plan.deploy.services)
        self._is_recorded = False
        self._deadline: float | None = None
        self._goals: dict[str, Goal] = {}
        self._undoable: set[str] = set()
        self._looping: set[str] = set()
        """The services that were in a crash loop, and whose tasks the deploy leaves as they are."""
        self._warnings: list[str] = []
        self._merging_volumes: set[str] = set()
        """The volumes into which the tasks of the stages so far merge files."""

    async def run(self) -> Outcome:
        """Raises SwarmError if nothing was deployed, or if the connection is lost."""
        if (prepared := await self.prepare()) is None:
            return Outcome("outdated")
        deploy, deployed = prepared
        if self._options.wait_seconds:
            self._deadline = SYSTEM_CLOCK.monotonic() + self._options.wait_seconds

        stages = self._stages(deploy, deployed)
        for number, stage in enumerate(stages, start=1):
            current = deployed if number == 1 else await read_stack(self._client, self._stack)
            await self._allow_earlier_files(stage)
            self._add_goals(await self._apply(stage), first=deployed.states, current=current.states)
            if number == len(stages) and not self._options.wait:
                return Outcome("submitted")

            deferred = stage.retained_services - deploy.retained_services
            with continues_in_background():
                outcome = await self._verify(stage, deferred, stages_left=len(stages) - number)
            if outcome is not None:
                return outcome

        await self._check_not_replaced(deploy)
        await drop_used_seeds(self._client, replace(deploy, unchanged_since=self._version), self._plan.data_volumes)
        return Outcome("deployed")

    async def prepare(self) -> tuple[StackDeploy, DeployedStack] | None:
        """Return the final request and the stack as it is now, or None if the plan must be made again."""
        deploy = await self.final_deploy()
        deployed = await read_stack(self._client, self._stack)
        planned = self._plan.deployed

        old, new = planned.specs, deployed.specs
        different = {name for name in old | new if old.get(name) != new.get(name)}
        if different:
            # The update of an interrupted `up` may have failed meanwhile. That is not another command's change.
            if were_rolled_back(different, before=planned.states, after=deployed.states):
                return None
            raise self._concurrent_change()

        await prepare_folders(self._client, self._plan)
        return deploy, deployed

    async def final_deploy(self) -> StackDeploy:
        """Build what is missing, and return the request with the final digests and the user's registry logins."""
        plan = self._plan
        services = plan.deploy.services

        unbuilt = {name for name, status in plan.builds.items() if not status.reference}
        # On a node, pinning may also push one of its images to the cluster, which planning has left out.
        has_node = self._settings.context is None or self._settings.is_lab_host
        outdated = [spec for spec in plan.specs if has_node or not unbuilt.isdisjoint(images_of(spec.task_template))]

        if outdated:
            pinned = await plan.images.pin(with_images(outdated, await self._build()))
            by_name = {spec.name: spec for spec in without_implied_network_on_windows(pinned, plan.request.parsed)}
            services = [by_name.get(spec.name, spec) for spec in services]
            echo_warnings(plan.images.take_warnings())
            if error := plan.images.unknown_volumes(starting_specs(services, plan.summary, self._options)):
                raise error
        return replace(plan.deploy, services=services, logins=await plan.images.logins(services))

    async def _build(self) -> dict[str, str]:
        """Return the pinned references of all images. Files are shipped while the Dockerfiles are built."""
        plan = self._plan
        references: dict[str, str] = {}

        files = [build for build in plan.summary.builds if build.has_files]
        if any(build.is_needed for build in files) and not self._options.quiet:
            click.echo("Uploading files")
        file_images = {build.image for build in files}

        async def build(*, has_files: bool) -> None:
            statuses = {name: status for name, status in plan.builds.items() if (name in file_images) == has_files}
            pull = self._options.pull == "always"
            progress = "quiet" if has_files or self._options.quiet else "auto"
            references.update(await build_images(self._settings, self._client, statuses, pull=pull, progress=progress))

        await run_together(partial(build, has_files=False), partial(build, has_files=True))
        return references

    def _stages(self, deploy: StackDeploy, deployed: DeployedStack) -> list[StackDeploy]:
        changed = {service.name for service in self._plan.summary.services if service.action != "unchanged"}
        unfinished = {name for name, state in deployed.states.items() if not state.is_settled}
        steps = self._steps | {name for name, state in deployed.states.items() if state.has_completed}
        pulling = self._plan.images.services_with_new_images(deploy.services) if self._options.wait else ()
        return stages_of(
            deploy, steps=steps, changed=changed, unfinished=unfinished, existing=deployed.states, pulling=pulling
        )

    async def _allow_earlier_files(self, stage: StackDeploy) -> None:
        """Prepare each stale volume only for the first stage that merges into it.

        Its node then forgets which files it has. If an earlier stage fails, the next `up` must still find it stale.
        """
        changed = {service.name for service in self._plan.summary.services if service.action != "unchanged"}
        templates = (spec.task_template for spec in stage.services if spec.name in changed)
        names = {name for template in templates for name, _ in merges_of(template)} - self._merging_volumes
        self._merging_volumes |= names

        stale = {
            service: [volume for volume in volumes if volume.name in names]
            for service, volumes in self._plan.stale_volumes.items()
        }
        await allow_earlier_files(self._client, self._stack, stale)

    async def _apply(self, deploy: StackDeploy) -> Sequence[StackChange]:
        deploy = replace(deploy, unchanged_since=self._version, amends=deploy.amends or self._is_recorded)
        try:
            with explaining_refusals(self._plan.request, deploy.policy):
                result = await self._client.deploy_stack(deploy)
        except OutOfSequence as error:
            raise self._concurrent_change() from error
        self._version = max(self._version, result.version)
        self._is_recorded |= result.is_recorded
        echo_warnings(warning for warning in result.warnings if warning not in self._plan.summary.warnings)
        return result.changes

    def _add_goals(
        self, changes: Sequence[StackChange], *, first: Mapping[str, ServiceState], current: Mapping[str, ServiceState]
    ) -> None:
        """Note the services to wait for. The states are from before the `first` stage and before the `current` one."""
        updated = self._plan.summary.with_new_tasks
        stack_existed = bool(self._plan.deployed.rows)
        for change in changes:
            name = change.name
            if change.kind != "service" or change.action == "removed" or name in self._goals:
                continue

            before = first.get(name)
            is_changed = change.action != "unchanged"
            if before is not None and before.is_settled and not is_changed:
                continue
            self._goals[name] = self._goal_of(change.id, name, current)

            was_looping = before is not None and before.health.state == HealthState.CRASH_LOOP
            is_restarted = name in updated or name in self._plan.deploy.renewed_services
            if was_looping and not is_restarted:
                self._looping.add(name)

            if stack_existed and should_undo(
                before, is_changed=is_changed, is_recorded=self._is_recorded, has_new_tasks=name in updated
            ):
                self._undoable.add(name)

    def _goal_of(self, id: str, name: str, states: Mapping[str, ServiceState]) -> Goal:
        goal = states[name].goal if name in states else Goal(id, name, watch=THOROUGH)
        return replace(goal, must_complete=name in self._steps)

    async def _verify(self, stage: StackDeploy, deferred: Collection[str], *, stages_left: int) -> Outcome | None:
        """Wait for the services of the stages so far, and return None if all are up. `deferred` come later."""
        # A long watch must not delay a stage that does not need the service. All are watched again with the last stage.
        needed = with_dependencies(self._plan.deploy.services, deferred) if stages_left else self._goals
        ends_at = self._watch_ends_at(stages_left)
        goals = [self._limited(goal, ends_at if goal.name in needed else -math.inf) for goal in self._goals.values()]
        self._warnings.clear()
        failure = await self._wait_in_rounds(stage, goals)

        if failure is None and not stages_left:
            # The deploy may have broken a service that it has not changed, or one may have failed meanwhile.
            states = (await read_stack(self._client, self._stack)).states
            names = [name for name in sorted(self._plan.selected & states.keys()) if not states[name].is_settled]
            goals = [self._limited(self._goals.get(name, states[name].goal), ends_at) for name in names]
            failure = await self._wait(goals, self._deadline)
            echo_warnings(dict.fromkeys(self._warnings))

        if failure is None:
            return None
        if failure.goal.name in self._undoable:
            return await self._undo(failure)

        before = self._plan.deployed.states.get(failure.goal.name)
        if before is not None and not before.is_working:
            failure = _without_rollback_advice(failure)  # the previous version did not work either
        return await self._failed(self._with_stale_files_advice(failure), "The services stay as they are now:")

    def _with_stale_files_advice(self, failure: Failure) -> Failure:
        """Advise a recreation if a service that was crashing has failed again with the same files."""
        plan, name = self._plan, failure.goal.name
        before = plan.deployed.states.get(name)
        was_crashing = before is not None and any(before.goal.previous_exits.values()) and not before.has_given_up
        if not was_crashing or name in plan.summary.with_new_tasks or name in plan.deploy.recreated_services:
            return failure

        service = next(service for service in plan.deployed.services if service.spec.name == name)
        if not is_persistent(service.spec):
            return failure
        return replace(failure, remedy=f"{failure.remedy}\n{stale_files_remedy(service)}".lstrip())

    async def _wait_in_rounds(self, stage: StackDeploy, goals: Sequence[Goal]) -> Failure | None:
        """A service that was already broken must not end the wait for those that may need undoing."""
        together = repair_round(self._plan.deploy.services, awaited=self._goals, undoable=self._undoable)
        apart = [goal for goal in goals if goal.name not in together]
        return (
            await self._wait_in_turn(stage, [goal for goal in apart if goal.name in self._undoable])
            or await self._wait_together(stage, [goal for goal in goals if goal.name in together])
            or await self._wait_in_turn(stage, [goal for goal in apart if goal.name not in self._undoable])
        )

    async def _wait_together(self, stage: StackDeploy, goals: Sequence[Goal]) -> Failure | None:
        others = [goal for goal in goals if goal.name not in self._looping]
        looping = [goal for goal in goals if goal.name in self._looping]
        retried = await self._retry_now(stage, looping) if looping else []
        return await self._wait([*others, *retried], self._deadline)

    async def _wait_in_turn(self, stage: StackDeploy, goals: Sequence[Goal]) -> Failure | None:
        """Crash loops come last, since the other services may be what they lack."""
        failure = await self._wait([goal for goal in goals if goal.name not in self._looping], self._deadline)
        if failure is None and (looping := [goal for goal in goals if goal.name in self._looping]):
            return await self._wait(await self._retry_now(stage, looping), self._deadline)
        return failure

    async def _retry_now(self, stage: StackDeploy, goals: Sequence[Goal]) -> list[Goal]:
        """End the restart delays of crash loops, which the deploy may have cured. Only later crashes count."""
        states = (await read_stack(self._client, self._stack)).states
        sent = {spec.name for spec in stage.services} & states.keys()
        if names := frozenset(goal.name for goal in goals if goal.name in sent and states[goal.name].is_backing_off):
            await self._apply(replace(stage, recreated_services=frozenset(), restarted_services=names))
        for goal in goals:
            self._looping.remove(goal.name)
            self._goals[goal.name] = self._goal_of(goal.service_id, goal.name, states)
        return [self._limited(self._goals[goal.name], goal.watch.ends_at) for goal in goals]

    def _watch_ends_at(self, stages_left: int) -> float:
        """Share what is left of `--wait-timeout` between this stage and the later ones."""
        if self._deadline is None:
            return math.inf
        now = SYSTEM_CLOCK.monotonic()
        return now + (self._deadline - now) / (stages_left + 1) - _TIMEOUT_MARGIN_SECONDS

    def _limited(self, goal: Goal, ends_at: float) -> Goal:
        return replace(goal, watch=replace(goal.watch, ends_at=ends_at), has_timeout=self._deadline is not None)

    async def _wait(self, goals: Sequence[Goal], deadline: float | None) -> Failure | None:
        """Return None if all come up. Otherwise, also print the last output of the one that has failed."""
        if not goals:
            return None
        reporter = _RecordingReporter(is_quiet=self._options.quiet)
        try:
            async with time_limit(None if deadline is None else deadline - SYSTEM_CLOCK.monotonic()):
                self._warnings += await follow(self._client, goals, reporter, stack=self._stack)
            return None
        except TimeoutError:
            progress = reporter.first(Convergence.WORKING) or ServiceProgress(goals[0].name, 0, 0)
            reason = f"it was not up within {self._options.wait_seconds:g} s"
            if cause := next(filter(None, (progress.note, *(slot.wait or slot.error for slot in progress.slots))), ""):
                reason += f": {cause}"
            remedy = f"{progress.remedy} If it only needs more time, raise --wait-timeout.".lstrip()
        except FailedPrecondition:
            if (failed := reporter.first(Convergence.FAILED)) is None:
                raise
            progress, reason, remedy = failed, failed.note, failed.remedy
        goal = next(goal for goal in goals if goal.name == progress.name)
        await echo_last_output(self._client, goal)
        return Failure(goal, reason, remedy)

    async def _undo(self, failure: Failure) -> Outcome:
        states = (await read_stack(self._client, self._stack)).states
        echo_stderr(f"Service {failure.goal.name} failed. Restoring the previous version of stack {self._stack}.")
        folders = first_merges(old=self._plan.deployed.specs.values(), new=self._plan.deploy.services)
        try:
            async with undoing_first_merges(self._client, self._stack, folders) as restorable:
                changes = await self._client.rollback_stack(self._stack, undo=True, unchanged_since=self._version)
        except OutOfSequence:
            return await self._failed(failure, "Another command has deployed the stack since, so nothing was undone:")
        except SwarmError as error:
            return await self._failed(failure, f"The previous version was not restored ({error.message}):")

        # A rollback would now return to the version that has failed.
        failure = _without_rollback_advice(failure)
        goals = [
            self._goal_of(change.id, change.name, states)
            for change in changes
            if change.kind == "service" and change.action in ("created", "updated")
        ]
        second = await self._wait(goals, None) or await self._restore_files(restorable)
        if second is not None:
            state = f"The previous version was restored, but {second.goal.name} fails in it too ({second.reason}):"
            return await self._failed(failure, state)
        state = f"All services of stack {self._stack} run their previous version. Data that they wrote stays."
        return Outcome("undone", _error(failure, state), failure.goal.name)

    async def _restore_files(self, restorable: Folders) -> Failure | None:
        """A new step may have merged its files into a folder whose other services were not updated yet."""
        stack = await read_stack(self._client, self._stack)
        rows = await restore_files(
            self._client, self._stack, stack.rows, stack.tasks, before=self._plan.deployed_mounts, restorable=restorable
        )
        return await self._wait([self._goal_of(row.service.id, row.spec.name, stack.states) for row in rows], None)

    async def _failed(self, failure: Failure, heading: str) -> Outcome:
        stack = await read_stack(self._client, self._stack)
        state = f"{heading}\n{service_states_text(stack, failed=failure.goal.name)}"
        return Outcome("failed", _error(failure, state), failure.goal.name)

    async def _check_not_replaced(self, deploy: StackDeploy) -> None:
        """Make sure that the services which have come up are this command's."""
        # With `amends`, the managers also refuse the request if the stack was removed.
        probe = replace(
            deploy,
            unchanged_since=self._version,
            amends=True,
            recreated_services=frozenset(),
            restarted_services=frozenset(),
            logins={},
        )
        try:
            await self._client.plan_deploy(probe)
        except OutOfSequence as error:
            raise FailedPrecondition(
                f"another command has deployed or removed stack {self._stack} since, so this version may no longer run",
                remedy="`pyswarm up --dry-run` compares the stack with your files.",
            ) from error

    def _concurrent_change(self) -> FailedPrecondition:
        return FailedPrecondition(
            f"another command has changed stack {self._stack} since the plan was made, so the plan was not applied",
            remedy="Run the command again for a new plan. Finished builds are not repeated.",
        )


async def prepare_folders(client: ControlClient, plan: ProjectPlan) -> None:
    """Tell the nodes what they must know before new tasks merge files into the project's folders. Raises SwarmError.

    Call it only once the builds have succeeded: it makes the nodes forget earlier merges, from which the next `up` or
    a rollback would learn what to repair.
    """
    stack = plan.deploy.name
    await prepare_merges(client, stack, plan.conflicts)
    folders = first_merges(old=plan.deployed.specs.values(), new=plan.deploy.services)
    await expect_first_merges(client, stack, folders)


def _without_rollback_advice(failure: Failure) -> Failure:
    return replace(failure, remedy=failure.remedy.removesuffix(rollback_advice(failure.goal.name)).rstrip())


def _error(failure: Failure, state: str) -> FailedPrecondition:
    remedy = "\n".join(filter(None, (state, failure.remedy)))
    return FailedPrecondition(f"service {failure.goal.name} failed: {failure.reason}", remedy=remedy)


class _RecordingReporter(Reporter):
    """Remembers the last progress, which says which service has failed."""

    def __init__(self, *, is_quiet: bool) -> None:
        super().__init__(sys.stdout, is_quiet=is_quiet)
        self._progresses: Sequence[ServiceProgress] = ()

    def show(self, progresses: Sequence[ServiceProgress]) -> None:
        self._progresses = progresses
        super().show(progresses)

    def first(self, outcome: Convergence) -> ServiceProgress | None:
        return next((progress for progress in self._progresses if progress.outcome is outcome), None)
