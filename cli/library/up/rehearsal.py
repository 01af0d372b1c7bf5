"""`up --rehearse`: run the planned release on an isolated copy of the stack's data, and report what became of it.

The managers make the copy and remove it. This module only has it removed sooner, once it has read the result.
"""

import asyncio
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.copies import get_copy
from pyswarm.cli.library.up.failure_report import report_failure_output
from pyswarm.cli.library.up.plan import ProjectPlan, UpOptions, read_stack
from pyswarm.cli.library.up.progress import UpProgress
from pyswarm.cli.library.up.result import Rehearsal, RehearsedStep, UpResult
from pyswarm.cli.library.up.submission import Submitter
from pyswarm.cli.records import StackDeploy
from pyswarm.cli.view.services.releases import ReleaseProgress
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.rules.releases import describe_failure
from pyswarm.proto.errors import FailedPrecondition, NotFound, Remedy, SwarmError
from pyswarm.proto.model.copies import CopyRequest, rehearsal_name
from pyswarm.proto.model.releases import Phase, ReleaseStatus
from pyswarm.proto.model.states import TaskState

REMOVAL_SECONDS: Final = 60.0
"""How long to wait until the copy is gone. The managers go on after that."""

_POLL_SECONDS: Final = 0.2


async def rehearse(
    client: ControlClient, plan: ProjectPlan, options: UpOptions, submitter: Submitter, progress: UpProgress
) -> UpResult:
    """The stack itself does not change. The images that are built here are those of its next `up`."""
    stack = rehearsal_name(plan.deploy.name)
    await submitter.check(_as_rehearsal(plan.deploy, options))  # a refusal comes before the builds
    if options.dry_run:
        return UpResult(plan.summary, "planned")

    number = await submitter.submit(_as_rehearsal(await submitter.final_deploy(), options))
    progress.step(f"Rehearsing on a copy of the data, as stack {stack}")
    status = await _watch(client, stack, number, progress)
    rehearsal = await _report(client, stack, status)
    await _remove(client, stack, progress)

    if status.phase == Phase.SUCCEEDED:
        return UpResult(plan.summary, "rehearsed", rehearsal=rehearsal)
    failed = status.failure.service if status.failure is not None else ""
    failed = failed and plan.deploy.name + failed.removeprefix(stack)
    return UpResult(plan.summary, "failed", (), _error(plan.deploy.name, status), failed, rehearsal=rehearsal)


def _as_rehearsal(deploy: StackDeploy, options: UpOptions) -> StackDeploy:
    """The stack may change during the builds, since nothing of it is overwritten."""
    return replace(deploy, copy=CopyRequest(allowed=tuple(options.allowed), is_rehearsal=True), unchanged_since=0)


async def _watch(client: ControlClient, stack: str, number: int, progress: UpProgress) -> ReleaseStatus:
    show_release = progress.release(stack)

    async def show(state: ReleaseProgress) -> None:
        show_release(state)

    with progress.waiting():
        status = await client.releases.wait(stack, number, show)
    notices.warn_each(status.warnings)
    if status.failure is not None and status.failure.service:
        await report_failure_output(client, status.failure)
    return status


async def _report(client: ControlClient, stack: str, status: ReleaseStatus) -> Rehearsal:
    copy, deployed = await asyncio.gather(get_copy(client, stack), read_stack(client, stack))
    steps = []
    for row in deployed.rows:
        ended = [t for t in deployed.tasks.tasks if t.service_id == row.service.id and t.state is TaskState.COMPLETE]
        if ended and deployed.states[row.spec.name].has_completed:
            started_at = min(task.status.running_at or task.status.timestamp for task in ended)
            seconds = max(task.status.timestamp for task in ended) - started_at
            steps.append(RehearsedStep(row.spec.name.removeprefix(f"{stack}_"), max(seconds, 0.0)))

    filled_at = copy.filled_at if copy is not None and copy.filled_at else status.finished_at
    return Rehearsal(
        copy_seconds=filled_at - status.submitted_at,
        release_seconds=status.finished_at - filled_at,
        steps=tuple(sorted(steps)),
    )


async def _remove(client: ControlClient, stack: str, progress: UpProgress) -> None:
    """A failure is only a warning: it must not replace the rehearsal's result."""
    progress.step("Removing the copy")
    try:
        with suppress(NotFound):
            await client.remove_stack(stack)
        async with time_limit(REMOVAL_SECONDS):
            while await get_copy(client, stack) is not None:  # noqa: ASYNC110 - no event tells of it
                await asyncio.sleep(_POLL_SECONDS)
    except (SwarmError, TimeoutError) as error:
        cause = error.message if isinstance(error, SwarmError) else "a task is slow to stop, or its node is down"
        notices.warn(f"the copy {stack} is not gone yet: {cause}", remedy="The managers finish removing it.")


def _error(stack: str, status: ReleaseStatus) -> FailedPrecondition:
    failure, unchanged = status.failure, f"Stack {stack} was not changed."
    if failure is None:
        return FailedPrecondition(f"the rehearsal of stack {stack} was interrupted: {status.note}", remedy=unchanged)
    if not failure.service:
        remedy = Remedy(unchanged, " ", failure.remedy_with_options())
        return FailedPrecondition(f"the rehearsal failed: {failure.reason}", remedy=remedy)

    # The failure's own remedy is to inspect a service that is gone.
    return FailedPrecondition(
        f"the rehearsal failed: {describe_failure(failure)}",
        remedy=f"{unchanged} To examine the failure, deploy a copy that stays: "
        f"`pyswarm up --name {stack}-copy --data-from {stack}`.",
    )
