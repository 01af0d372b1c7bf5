"""Run a command that ends by waiting for services to converge. Ctrl-C and `--wait-timeout` stop only the waiting."""

import asyncio
import sys
from collections.abc import AsyncIterator, Collection, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any, TypeVar

import click

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.run import run
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.failure import EXIT_FAILURE
from pyswarm.cli.flags.waiting import wait_timeout_seconds
from pyswarm.cli.library.waits.routes import echo_acme_terms, echo_routes
from pyswarm.cli.library.waits.services import follow
from pyswarm.cli.progress.reporter import Reporter
from pyswarm.common.concurrency.timeouts import time_limit_at
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.values.units import format_duration

T = TypeVar("T")

_DEADLINE_KEY = "pyswarm.wait_deadline"


class WaitTimedOut(click.ClickException):
    """`--wait-timeout` has expired. Not a SwarmError, after which a command would go on to its next object."""


class _InterruptedWhileWaiting(Exception):
    """The command was interrupted while it was only waiting for the result."""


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


@contextmanager
def passing_cancellation() -> Iterator[None]:
    """Undo `continues_in_background` for a Python program, whose own tasks and timeouts expect CancelledError."""
    try:
        yield
    except _InterruptedWhileWaiting:
        raise asyncio.CancelledError from None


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
        await echo_acme_terms(client, routed)
    if goals and not detach:
        async with background_wait():
            await wait_for_goals(client, goals, quiet=quiet, stack=stack, routed=routed)


async def wait_for_goals(
    client: ControlClient, goals: Sequence[Goal], *, quiet: bool, stack: str = "", routed: Collection[str] = ()
) -> None:
    """Wait for the services and their routes. Cancellation passes through unchanged."""
    echo_warnings(await follow(client, goals, Reporter(sys.stdout, is_quiet=quiet), stack=stack))
    if routed:
        await echo_routes(client, routed, quiet=quiet)
