"""`up --exit-code-from` and `--abort-on-container-exit`: deploy, show the output until a container exits, and stop.

An exit is the result here, so the release only applies its stages, and is never undone.
cli/library/projects/running/foreground.py decides.
"""

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.releases import error_of
from pyswarm.cli.client.run import run_with
from pyswarm.cli.commands.compose.foreground_logs import ForegroundLogs
from pyswarm.cli.commands.following import TerminalProgress
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import container_name_of, running_services
from pyswarm.cli.library.projects.running.exits import ContainerExit, exits_of, restarted_ids
from pyswarm.cli.library.projects.running.foreground import (
    ForegroundOptions,
    aborts,
    attached_keys,
    blocked_service,
    final_status,
    with_reruns,
)
from pyswarm.cli.library.projects.running.members import member_by_name
from pyswarm.cli.library.up.failure_report import report_failure_output, report_last_output
from pyswarm.cli.library.up.plan import DeployedStack, ProjectPlan, UpOptions, read_stack
from pyswarm.cli.library.up.progress import UpProgress
from pyswarm.cli.library.up.stopping import has_ended, stop_services
from pyswarm.cli.library.up.submission import Submitter
from pyswarm.cli.library.volumes.kept_warnings import kept_warnings
from pyswarm.cli.output import discard_output
from pyswarm.cli.records import StackDeploy
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.dedicated_task import unwrapping_task_group
from pyswarm.common.concurrency.retry import retry_while_unavailable
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.convergence.verdict import BLOCKED_SECONDS_MAX, UNPLACED_SECONDS_MAX
from pyswarm.common.rules.releases import StackHistory
from pyswarm.common.specs.start_dependencies import awaited_steps
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.releases import ReleasePolicy, ReleaseStatus
from pyswarm.proto.model.spec import ServiceSpec

_POLL_SECONDS: Final = 0.25


class ForegroundRun:
    """One run of a project. The constructor raises like `attached_keys`."""

    def __init__(
        self,
        settings: Settings,
        project: Project,
        up_options: UpOptions,
        options: ForegroundOptions,
        progress: UpProgress,
    ) -> None:
        self._settings = settings
        self._stack = project.name
        self._up_options = up_options
        self._options = options
        self._progress = progress
        self._keys = sorted(attached_keys(project, up_options.services, options, no_deps=up_options.no_deps))
        self._owners = running_services(project)
        self._names = {key: stack_service_name(project.name, owner) for key, owner in self._owners.items()}
        self.stopped_names = {self._names[key] for key in up_options.services or self._names}
        """The services that are stopped at the end. As under Compose, the dependencies of named services stay."""
        self._must_stop = False
        self._release = 0
        """The number of the release, while it has stages left."""
        self._specs: dict[str, ServiceSpec] = {}
        self._submitted: dict[str, str] = {}
        """The ids of the services that are part of the run so far, by name."""
        self._ended_ids: set[str] = set()
        """The tasks that had ended before the run."""
        self._exits: dict[str, ContainerExit] = {}
        self._blocked_since = math.inf

    @contextmanager
    def stopping_on_error(self) -> Iterator[None]:
        """Use it outside the event loop, which leaves too little time after a signal to stop services in order."""
        try:
            yield
        except BaseException as error:
            if isinstance(error, BrokenPipeError):
                discard_output()
            if self._must_stop:
                try:
                    run_with(connect(self._settings), self._stop)
                except SwarmError as failure:
                    echo_warnings([f"failed to stop the services: {failure.message}\nRun `pyswarm compose stop`."])
            raise

    async def run(self, client: ControlClient, plan: ProjectPlan) -> int | None:
        """Return the command's exit status, or None if the plan must be made again. Raises SwarmError."""
        specs = plan.deployed.specs | {spec.name: spec for spec in plan.deploy.services}
        self._specs = {name: specs[name] for name in sorted(plan.selected)}
        self._check_exits_are_reported()
        submitter = Submitter(self._settings, client, plan, self._up_options, self._progress)
        if (prepared := await submitter.prepare()) is None:
            return None
        deploy, deployed = prepared
        await submitter.check(deploy)
        deploy = await self._stop_replaced(client, plan, deploy, deployed)

        self._release = await submitter.submit(deploy, ReleasePolicy.FOREGROUND)
        self._must_stop = True
        async with unwrapping_task_group() as group:
            logs = ForegroundLogs(client, group, self._options, {task.id for task in plan.deployed.tasks.tasks})
            click.echo(f"Attaching to {', '.join(self._keys)}")
            if cause := await self._until_exit(client, logs):
                click.echo("Aborting on container exit...")
            await self._stop(client)
            await self._report(await self._read(client), logs)
            logs.close()
        echo_warnings(await kept_warnings(client, plan.deployed.tasks, await client.tasks(stack=self._stack)))
        return final_status(list(self._exits.values()), cause, self._options.exit_code_from)

    def _check_exits_are_reported(self) -> None:
        for key in self._keys:
            spec = self._specs[self._names[key]]
            if any(companion.name == container_name_of(key) for companion in spec.task_template.companions):
                problem = f"{key} shares a network and runs as a sidecar, so its exit does not end `up`"
                if key == self._options.exit_code_from:
                    remedy = "Remove `network_mode: service:…`, and reach the other service by its name."
                    raise InvalidArgument(problem, remedy=remedy)
                echo_warnings([problem])
            is_scaled_to_zero = spec.mode.replicated is not None and not spec.mode.replicated.replicas
            if key == self._options.exit_code_from and (is_scaled_to_zero or spec.schedule is not None):
                remedy = f"Use `pyswarm compose run --rm {key}`."
                raise InvalidArgument(f"`up` does not start {key}: it has a schedule or no replicas", remedy=remedy)

    async def _stop_replaced(
        self, client: ControlClient, plan: ProjectPlan, deploy: StackDeploy, stack: DeployedStack
    ) -> StackDeploy:
        """Return the request to submit. Stopped services obey `depends_on` again, so no test meets old code."""
        # What has ended runs again, as what is replaced does.
        replaced = {service.name for service in plan.summary.services if service.replaces_tasks}
        unscheduled = [row for row in stack.rows if row.spec.name in self._specs and row.spec.schedule is None]
        rerun = [row for row in unscheduled if row.spec.name in replaced or has_ended(stack, row.spec.name)]
        await stop_services(
            client, stack.services, [row.spec.name for row in rerun if not row.service.is_stopped], TerminalProgress()
        )

        rerun_ids = {row.service.id for row in rerun}
        tasks = (await client.tasks(stack=self._stack)).tasks
        self._ended_ids = {task.id for task in tasks if task.service_id in rerun_ids or not task.is_live}
        self._ended_ids |= restarted_ids(tasks)

        return replace(with_reruns(deploy, [row.spec for row in rerun]), unchanged_since=0)

    async def _until_exit(self, client: ControlClient, logs: ForegroundLogs) -> ContainerExit | None:
        """Return the exit that aborts the run, or None if all attached services have ended without one."""
        steps = awaited_steps(list(self._specs.values()))
        step_keys = [key for key in self._keys if self._names[key] in steps]
        attached = {self._names[key] for key in self._keys}

        while True:
            # The status is read first, so that an exit which has failed the release is reported as an exit.
            status = await self._unapplied_release(client)
            stack = await self._read(client)
            for exit in await self._report(stack, logs):
                if aborts(exit, self._options, steps=step_keys):
                    return exit
                if not self._options.abort_on_container_failure:
                    echo_stderr(f"Continuing, unlike Docker Compose: other services waited for {exit.key} to end.")

            if status is None and all(_has_finished(stack, name) for name in attached):
                return None
            if status is not None and status.is_finished and (error := error_of(self._stack, status)):
                if status.failure is not None and status.failure.service:
                    await report_failure_output(client, status.failure)
                raise error
            await self._check_progress(client, stack)
            await asyncio.sleep(_POLL_SECONDS)

    async def _unapplied_release(self, client: ControlClient) -> ReleaseStatus | None:
        """Return the status of the run's release, until it has applied all its stages."""
        if not self._release:
            return None
        try:
            history = await retry_while_unavailable(partial(client.releases.history, self._stack))
        except NotFound:
            history = StackHistory()
        status = next((each for each in history.releases if each.number == self._release), None)
        if status is None:
            self._must_stop = False
            raise self._concurrent_change()

        if status.stage_count and status.stage == status.stage_count:
            self._release = 0
            return None
        return status

    async def _read(self, client: ControlClient) -> DeployedStack:
        """Return the stack without the tasks of earlier runs."""
        stack = await retry_while_unavailable(partial(read_stack, client, self._stack))
        if not {row.service.id for row in stack.rows}.issuperset(self._submitted.values()):
            self._must_stop = False  # any services of these names are another command's
            raise self._concurrent_change()
        # What a later stage is going to start again is still stopped.
        started = (row for row in stack.rows if row.spec.name in self._specs and not row.service.is_stopped)
        self._submitted |= {row.spec.name: row.service.id for row in started}

        tasks = tuple(task for task in stack.tasks.tasks if task.id not in self._ended_ids)
        return replace(stack, tasks=replace(stack.tasks, tasks=tasks))

    async def _report(self, stack: DeployedStack, logs: ForegroundLogs) -> list[ContainerExit]:
        """Follow the new tasks. Print the new exits after their last lines, and return them."""
        members = [m for key in self._keys if (m := member_by_name(self._stack, stack.rows, key, self._owners[key]))]
        logs.follow(members, stack.tasks)
        exits = exits_of(members, stack.tasks, ignored_ids={*self._ended_ids, *self._exits})
        for exit in exits:
            self._exits[exit.task_id] = exit
            await logs.drain(exit.task_id)
            click.echo(escape_line(str(exit)))
        return exits

    async def _check_progress(self, client: ControlClient, stack: DeployedStack) -> None:
        """Raise FailedPrecondition if the run is stuck, because a service cannot start or was lost with its node."""
        started = {row.spec.name for row in stack.rows if row.service.hold is None} & self._submitted.keys()
        awaited = {d.service for name, spec in self._specs.items() if name not in started for d in spec.depends_on}
        awaited.update(self._names[key] for key in self._keys)
        name = blocked_service({name: stack.states[name].health for name in self._submitted}, awaited=awaited)
        if name is None:
            self._blocked_since = math.inf
            return
        state, now = stack.states[name], SYSTEM_CLOCK.monotonic()
        self._blocked_since = min(self._blocked_since, now)
        if now - self._blocked_since > (BLOCKED_SECONDS_MAX if state.has_given_up else UNPLACED_SECONDS_MAX):
            await report_last_output(client, replace(state.goal, previously_ended_ids=frozenset(self._ended_ids)))
            remedy = f"See `pyswarm service ps --no-trunc {name}`."
            raise FailedPrecondition(f"service {name} failed: {state.health.text}", remedy=remedy)

    async def _stop(self, client: ControlClient) -> None:
        """A step that has failed for good stays so, which makes the next `up` repeat it."""
        if self._release:
            with suppress(FailedPrecondition):  # it has just finished
                await client.releases.abort(self._stack, self._release)
            await client.releases.wait(self._stack, self._release)
            self._release = 0

        stack = await read_stack(client, self._stack)
        failed = {
            name
            for name in awaited_steps(list(self._specs.values())) & stack.states.keys()
            if stack.states[name].has_given_up
        }
        names = {row.spec.name for row in stack.rows if not row.service.is_stopped} & self._specs.keys()
        await stop_services(client, stack.services, (names & self.stopped_names) - failed, TerminalProgress())
        self._must_stop = False
        if running := sorted(name for name in names - self.stopped_names if not has_ended(stack, name)):
            click.echo(f"Dependencies keep running until `pyswarm compose stop` or `down`: {', '.join(running)}")

    def _concurrent_change(self) -> FailedPrecondition:
        remedy = "Run the command again. Give runs that may overlap their own names, with -p NAME."
        return FailedPrecondition(f"another command has changed stack {self._stack} meanwhile", remedy=remedy)


def _has_finished(stack: DeployedStack, name: str) -> bool:
    """Whether a service has nothing left to run. Just after the deploy, its health still describes the previous run."""
    state = stack.states[name]
    tasks = [task for task in stack.tasks.tasks if task.service_id == state.goal.service_id]
    is_stale = state.has_completed and not tasks
    is_active = any((task.node_id and not task.state.is_terminal) or task.is_live for task in tasks)
    return state.health.state == HealthState.COMPLETED and not is_stale and not is_active
