"""Wait for a release that `stack deploy`, `stack rollback` or a like command has submitted."""

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.releases import ReleaseProgress, error_of
from pyswarm.cli.commands.following import background_wait, wait_for_goals
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.library.waits.routes import echo_routes
from pyswarm.cli.progress.release import ReleaseReporter
from pyswarm.cli.records import StackResult
from pyswarm.common import previous_release
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.proto.model.releases import ReleaseStatus


async def follow_release(client: ControlClient, stack: str, result: StackResult, *, quiet: bool) -> None:
    """Wait inside `run_and_follow`, and then print the routes. Raises FailedPrecondition unless it succeeds."""
    async with background_wait():
        await wait_for_success(client, stack, result, quiet=quiet)
        if routed := await routed_services(client, stack, result):
            await echo_routes(client, routed, quiet=quiet)


async def wait_for_success(client: ControlClient, stack: str, result: StackResult, *, quiet: bool) -> None:
    """Raises FailedPrecondition unless the release succeeds. Cancellation passes through unchanged."""
    if result.release:
        if error := error_of(stack, await wait_for_end(client, stack, result.release, quiet=quiet)):
            raise error
    elif previous_release.MANAGERS_LACK_RELEASES:
        written = (each for each in result.changes if each.kind == "service" and each.action in ("created", "updated"))
        if goals := [Goal(change.id, change.name) for change in written]:
            await wait_for_goals(client, goals, quiet=quiet, stack=stack)


async def wait_for_end(client: ControlClient, stack: str, number: int, *, quiet: bool) -> ReleaseStatus:
    reporter = ReleaseReporter(stack, is_quiet=quiet)

    async def show(progress: ReleaseProgress) -> None:
        reporter.show(progress)

    status = await client.releases.wait(stack, number, show)
    echo_warnings(status.warnings)
    return status


async def routed_services(client: ControlClient, stack: str, result: StackResult) -> set[str]:
    """Return the services of a release that have routes."""
    names = {change.name for change in result.changes if change.kind == "service"}
    rows = await client.services(stack=stack)
    return {row.spec.name for row in rows if row.spec.name in names and row.spec.endpoint_spec.routes}
