"""Open connections to managers, directly or through ssh, and find the first of several managers that answers."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final, TypeVar

import grpc
import grpc.aio

from pyswarm.cli.contexts.addresses import Address, SshDestination
from pyswarm.cli.contexts.ssh import LOGIN_SECONDS, SshLoginFailed, Tunnel
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.rpc.client import CONNECT_SECONDS, open_channel
from pyswarm.proto.errors import SwarmError, Unreachable

T = TypeVar("T")

STAGGER_SECONDS: Final = 0.25
"""The head start of each manager over the next, as for addresses in RFC 8305 (Happy Eyeballs)."""

SSH_STAGGER_SECONDS: Final = 2.0
SSH_CONNECT_SECONDS: Final = 20.0


class TimedOut(Unreachable):
    was_sent = False


class NoManagerAnswered(Unreachable):
    """`failures` has the error of each address that was tried."""

    was_sent = False

    def __init__(self, failures: Mapping[Address, SwarmError]) -> None:
        errors = list(failures.values())
        super().__init__("; ".join(dict.fromkeys(error.message for error in errors)), remedy=errors[0].remedy)
        self.failures = failures


class Connection:
    """One connection to the manager at `address`. The socket connects to `target`: that address, or an ssh tunnel."""

    channel: grpc.aio.Channel

    def __init__(self, address: Address, on_close: Callable[["Connection"], None]) -> None:
        self.address = address
        self.target = address
        self.tunnel: Tunnel | None = None
        self._on_close = on_close

    def open_channel(self, credentials: grpc.ChannelCredentials) -> grpc.aio.Channel:
        # This timeout never fires: the dialer's own deadline is shorter.
        self.channel = open_channel(str(self.target), credentials, label=str(self.address), seconds=2 * LOGIN_SECONDS)
        return self.channel

    async def close(self) -> None:
        self._on_close(self)
        try:
            if hasattr(self, "channel"):
                await self.channel.close(None)
        finally:
            if self.tunnel is not None:
                self.tunnel.close()


class Dialer:
    """Owns a command's connections and their tasks. Use `open_dialer`."""

    def __init__(self, tasks: asyncio.TaskGroup, via: SshDestination | None, notify: Callable[[str], None]) -> None:
        self._tasks = tasks
        self._via = via
        self._notify = notify
        self._connections: set[Connection] = set()
        self._background: set[asyncio.Task[Any]] = set()

    async def dial(
        self, address: Address, probe: Callable[[Connection], Awaitable[T]], *, may_prompt: bool = True
    ) -> tuple[Connection, T]:
        """Connect, and return the connection and the result of `probe`. Raises Unreachable or the probe's error."""
        connection = Connection(address, self._connections.discard)
        self._connections.add(connection)
        seconds = CONNECT_SECONDS if self._via is None else LOGIN_SECONDS if may_prompt else SSH_CONNECT_SECONDS
        async with AsyncExitStack() as on_failure:
            on_failure.push_async_callback(connection.close)
            try:
                async with time_limit(seconds):
                    if self._via is not None:
                        connection.tunnel = Tunnel(self._via, address, notify=self._notify)
                        connection.target = await connection.tunnel.open(self._tasks, may_prompt=may_prompt)
                    result = await probe(connection)
            except TimeoutError:
                raise TimedOut(
                    f"cannot reach {address}: no answer within {seconds:g} s",
                    remedy="Is a manager running there, and does a firewall let the connection through?",
                ) from None
            except Unreachable as error:
                if connection.tunnel is not None and (failure := await connection.tunnel.failure()) is not None:
                    raise failure from error
                raise
            on_failure.pop_all()
        return connection, result

    async def dial_first(
        self, addresses: Sequence[Address], probe: Callable[[Connection], Awaitable[T]]
    ) -> tuple[Connection, T]:
        """Like `dial`, for the first address that succeeds. Raises NoManagerAnswered, SshLoginFailed.

        The next address is tried as soon as one fails or is slow. Only one ssh at a time may prompt the user.
        """
        successes: list[tuple[Connection, T]] = []
        failures: dict[Address, SwarmError] = {}
        waiting, running = list(addresses), set[asyncio.Task[None]]()
        stagger: float | None = STAGGER_SECONDS if self._via is None else SSH_STAGGER_SECONDS

        async def attempt(address: Address, *, may_prompt: bool) -> None:
            nonlocal stagger
            try:
                successes.append(await self.dial(address, probe, may_prompt=may_prompt))
            except SwarmError as error:
                if isinstance(error, SshLoginFailed) and not may_prompt:
                    waiting.insert(0, address)  # the login may need a password: continue one by one
                    stagger = None
                else:
                    failures[address] = error

        try:
            while (waiting or running) and not successes:
                if waiting and (stagger is not None or not running):
                    running.add(self._tasks.create_task(attempt(waiting.pop(0), may_prompt=not running)))
                _, running = await asyncio.wait(running, timeout=stagger, return_when=asyncio.FIRST_COMPLETED)
                for failure in failures.values():
                    if isinstance(failure, SshLoginFailed):
                        raise failure
        finally:
            for task in running:
                task.cancel()
        for unused, _ in successes[1:]:
            await unused.close()
        if not successes:
            raise NoManagerAnswered({address: failures[address] for address in addresses})
        return successes[0]

    def run_in_background(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` until it ends or the dialer is closed."""
        task = self._tasks.create_task(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        return task

    async def close(self) -> None:
        for task in self._background:
            task.cancel()
        for connection in list(self._connections):
            await connection.close()


@asynccontextmanager
async def open_dialer(via: SshDestination | None, notify: Callable[[str], None]) -> AsyncIterator[Dialer]:
    """Yield a dialer. When the block ends, its connections are closed and its ssh processes have exited."""
    stack = AsyncExitStack()
    dialer = Dialer(await stack.enter_async_context(asyncio.TaskGroup()), via, notify)
    stack.push_async_callback(dialer.close)
    try:
        yield dialer
    finally:
        # Do not pass the block's exception to the task group, which would wrap it in an ExceptionGroup.
        await stack.aclose()
