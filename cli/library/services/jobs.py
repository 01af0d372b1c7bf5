"""Run a job of one task to its end, read its output, and remove it. job_spec.py builds its spec."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.library.progress import NO_PROGRESS
from pyswarm.cli.library.services.image_pinning import pin_images
from pyswarm.cli.library.waits.services import wait_for_goals
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_pinning import ALWAYS
from pyswarm.common.concurrency.timeouts import wait_shielded
from pyswarm.common.printable import escape_text
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.proto.errors import FailedPrecondition, NotFound, OutcomeUnknown, SwarmError, Unavailable
from pyswarm.proto.model.spec import ServiceSpec

_FAILED_JOB_LINES: Final = 20

ReadOutput = Callable[[str, int | None], Awaitable[str]]
"""Returns the output of a service by its id: that many last lines, or with None all."""


async def run_job(settings: Settings, client: ControlClient, spec: ServiceSpec, read_output: ReadOutput) -> str:
    """Return the job's output. Raises FailedPrecondition if it fails.

    The job is removed, also on cancellation. After Unavailable it remains, since its result is not known.
    """
    name = spec.name
    (spec,) = await pin_images(settings, client, [spec], when=ALWAYS, logins={})
    notices.warn_each(await unmet_needs(client, [spec]))
    job_id = await _create_job(client, spec)
    is_kept = False
    try:
        return await _wait_for_job(client, Goal(job_id, name), read_output)
    except NotFound:
        raise FailedPrecondition(
            f"job {name} was removed before its result was read",
            remedy="Pruning or removing a stack removes its jobs. Check what the job did before you run it again.",
        ) from None
    except Unavailable as error:
        is_kept = True
        error.remedy = f"The job remains. Check `pyswarm service ps {name}` before you run it again."
        raise
    finally:
        if not is_kept:
            await _remove_job(client, name)


async def _create_job(client: ControlClient, spec: ServiceSpec) -> str:
    creation = asyncio.gather(client.create_service(spec))
    try:
        (job,) = await wait_shielded(creation)
    except asyncio.CancelledError:
        # Cancelling the call would not undo the write, and a removal that is sent now could overtake it.
        await asyncio.wait([creation])
        if isinstance(creation.exception(), Unavailable | None):
            await _remove_job(client, spec.name)
        raise
    except OutcomeUnknown as error:
        error.remedy = f"The job may be running. Check `pyswarm service ps {spec.name}` before you run it again."
        raise
    return job.id


async def _remove_job(client: ControlClient, name: str) -> None:
    """A failure is only a warning: it must not replace the job's result, or a cancellation."""
    try:
        with suppress(NotFound):
            try:
                await client.remove_service(name)
            except OutcomeUnknown:  # the leader was lost, and a removal is safe to repeat
                await client.remove_service(name)
    except SwarmError as error:
        notices.warn(f"failed to remove job {name}: {error.message}", remedy=f"Run `pyswarm service rm {name}`.")


async def _wait_for_job(client: ControlClient, goal: Goal, read_output: ReadOutput) -> str:
    try:
        await wait_for_goals(client, [goal], NO_PROGRESS)
    except FailedPrecondition as error:
        # The error's own remedy is to inspect the job, which is about to be removed.
        output = escape_text(await read_output(goal.service_id, _FAILED_JOB_LINES))
        raise FailedPrecondition(
            f"{error.message}\n{output}".rstrip(), remedy="The job was removed. Fix the cause, and run it again."
        ) from None
    return await read_output(goal.service_id, None)
