"""Run a command that ends by waiting for services to converge. Ctrl-C and `--wait-timeout` stop only the waiting."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any, TypeVar

import click

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.run import run
from pyswarm.cli.failure import EXIT_FAILURE
from pyswarm.cli.flags.waiting import wait_timeout_seconds
from pyswarm.cli.library.progress import Progress, ShowServices
from pyswarm.cli.library.waits.routes import note_acme_terms
from pyswarm.cli.library.waits.services import wait_for_goals
from pyswarm.cli.progress.release import ReleaseReporter
from pyswarm.cli.progress.reporter import Reporter
from pyswarm.cli.view.services.releases import ReleaseProgress
from pyswarm.cli.view.services.routes import RouteOverview, certificate_problems, deployed_route_line
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import time_limit_at
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.values.units import format_duration

T = TypeVar("T")

_DEADLINE_KEY = "pyswarm.wait_deadline"


class WaitTimedOut(click.ClickException):
    """`--wait-timeout` has expired. Not a SwarmError, after which a command would go on to its next object."""


class _InterruptedWhileWaiting(Exception):
    """The command was interrupted while it was only waiting for the result."""


class TerminalProgress(Progress):
    """Shows an operation's progress on standard output, unless it is `quiet`."""

    def __init__(self, *, quiet: bool = False) -> None:
        self.is_quiet = quiet

    def step(self, text: str) -> None:
        if not self.is_quiet:
            click.echo(text)

    def services(self) -> ShowServices:
        return Reporter(sys.stdout, is_quiet=self.is_quiet).show

    def release(self, stack: str) -> Callable[[ReleaseProgress], None]:
        return ReleaseReporter(stack, is_quiet=self.is_quiet).show

    def routes(self, overview: RouteOverview) -> None:
        echo_route_lines(overview, quiet=self.is_quiet)

    def waiting(self) -> AbstractContextManager[None]:
        return continues_in_background()


def echo_route_lines(overview: RouteOverview, *, quiet: bool) -> None:
    """Print the routes with their certificates. With `quiet`, print only problems."""
    now = SYSTEM_CLOCK.now()
    for report in certificate_problems(overview.routes, now) if quiet else overview.routes:
        click.echo(deployed_route_line(report, now), err=quiet)


def run_and_follow(command: Coroutine[Any, Any, T], *, status_command: str, advice: str = "") -> T:
    """Run the command. If it is interrupted while waiting, say that the work continues and suggest `status_command`."""
    hint = f"Use `{status_command}` to check progress. {advice}".rstrip()
    try:
        return run(command)
    except WaitTimedOut as error:
        raise WaitTimedOut(f"{error.message}\n{hint}") from None
    except _InterruptedWhileWaiting:
        click.echo(f"Operation continuing in background.\n{hint}", err=True)
        raise click.exceptions.Exit(EXIT_FAILURE) from None


@asynccontextmanager
async def background_wait() -> AsyncIterator[None]:
    """A wait inside `run_and_follow` that Ctrl-C and `--wait-timeout` may end."""
    with continues_in_background():
        async with wait_limit():
            yield


@asynccontextmanager
async def wait_limit() -> AsyncIterator[None]:
    """Raise WaitTimedOut when `--wait-timeout` expires. A command's waits share the limit, from the first one on."""
    deadline = None
    if seconds := wait_timeout_seconds():
        meta = click.get_current_context().meta
        deadline = meta.setdefault(_DEADLINE_KEY, asyncio.get_running_loop().time() + seconds)

    limit = time_limit_at(deadline)
    try:
        async with limit:
            yield
    except TimeoutError:
        if not limit.expired():
            raise
        waited = format_duration(seconds)
        raise WaitTimedOut(f"stopped waiting after {waited} (--wait-timeout); the operation continues") from None


@contextmanager
def continues_in_background() -> Iterator[None]:
    """Mark a wait for work that continues without the CLI. Before this block, the work may not have started yet."""
    try:
        yield
    except asyncio.CancelledError:
        raise _InterruptedWhileWaiting from None


async def follow_unless_detached(
    client: ControlClient,
    goals: Sequence[Goal],
    *,
    detach: bool,
    quiet: bool,
    stack: str = "",
    routed: Collection[str] = (),
) -> None:
    """Wait for the services to converge unless `detach` is set, then print the routes of the `routed` services."""
    if routed and not stack:  # the response to a stack deploy already includes the CA's terms
        await note_acme_terms(client, routed)
    if goals and not detach:
        async with background_wait():
            await wait_for_goals(client, goals, TerminalProgress(quiet=quiet), stack=stack, routed=routed)
