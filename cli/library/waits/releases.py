"""Wait for a release that `stack deploy`, `stack rollback` or a like command has submitted."""

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.releases import error_of
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.waits.routes import wait_for_routes
from pyswarm.cli.library.waits.services import wait_for_goals
from pyswarm.cli.records import StackResult
from pyswarm.cli.view.services.releases import ReleaseProgress
from pyswarm.common import previous_release
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.rules.releases import describe_omissions
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.releases import Phase, ReleaseStatus, RestorePoint


async def follow_release(client: ControlClient, stack: str, result: StackResult, progress: Progress) -> None:
    """Wait for the release, and then a while for its routes. Raises FailedPrecondition unless it succeeds."""
    await wait_for_success(client, stack, result, progress)
    if routed := await routed_services(client, stack, result):
        await wait_for_routes(client, routed, progress)


async def wait_for_success(client: ControlClient, stack: str, result: StackResult, progress: Progress) -> None:
    """Raises FailedPrecondition unless the release succeeds. Cancellation passes through unchanged."""
    if result.release:
        if error := error_of(stack, await wait_for_end(client, stack, result.release, progress)):
            raise error
    elif previous_release.MANAGERS_LACK_RELEASES:
        written = (each for each in result.changes if each.kind == "service" and each.action in ("created", "updated"))
        if goals := [Goal(change.id, change.name) for change in written]:
            await wait_for_goals(client, goals, progress, stack=stack)


async def release_number(client: ControlClient, stack: str, number: int) -> int:
    """Return `number`, or for 0 that of the newest release. Raises NotFound if the stack has no such release."""
    numbers = [status.number for status in (await client.releases.history(stack)).releases]
    if not numbers or number not in (0, *numbers):
        message = f"stack {stack} has no release {number or ''}".rstrip()
        raise NotFound(message, remedy=f"`pyswarm stack history {stack}` lists those that are kept.")
    return number or numbers[-1]


async def wait_for_end(client: ControlClient, stack: str, number: int, progress: Progress) -> ReleaseStatus:
    show_release = progress.release(stack)

    async def show(state: ReleaseProgress) -> None:
        show_release(state)

    status = await client.releases.wait(stack, number, show)
    report_end(status)
    return status


def report_end(status: ReleaseStatus) -> None:
    """A failure's notes are in its error."""
    notices.warn_each(status.warnings)
    if status.point is not None and status.stage:
        # The plan has named the volumes that the managers knew they could not cover.
        refused = tuple(volume for volume in status.point.volumes if volume.is_attempted)
        notices.warn_each(f"there is {line}" for line in describe_omissions(RestorePoint(volumes=refused)))
    for note in status.data_notes if status.phase == Phase.SUCCEEDED else ():
        notices.note(note)


async def routed_services(client: ControlClient, stack: str, result: StackResult) -> set[str]:
    """Return the services of a release that have routes."""
    names = {change.name for change in result.changes if change.kind == "service"}
    rows = await client.services(stack=stack)
    return {row.spec.name for row in rows if row.spec.name in names and row.spec.endpoint_spec.routes}
