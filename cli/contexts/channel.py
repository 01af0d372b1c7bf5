"""A channel that sends a command's calls to one manager of a context, and fails over to another.

A call is repeated only if it is read-only or certainly had no effect. A stream that breaks after its first message
raises, because only its reader knows where to resume; the next call then goes to another manager.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from functools import lru_cache
from typing import Any, Final, TypeVar

from pyswarm.cli.contexts.addresses import Address
from pyswarm.cli.contexts.connector import Connector, EarlyRead
from pyswarm.cli.contexts.dialer import Connection, open_dialer
from pyswarm.cli.contexts.store import Context, load_context
from pyswarm.cli.settings import SelectedContext
from pyswarm.common.rpc.access import rule_of
from pyswarm.proto.errors import (
    NoLeader,
    OutcomeUnknown,
    PermissionDenied,
    Reason,
    SwarmError,
    Unavailable,
    Unreachable,
)
from pyswarm.proto.model.users import UserRole

T = TypeVar("T")

RECONNECTS_MAX: Final = 2
"""How many times a call is retried after losing its connection."""


class FailoverChannel:
    """Implements the methods of a gRPC channel that stubs use. Calls raise SwarmError."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._context = connector.context
        self._lock = asyncio.Lock()
        self._current: Connection | None = None
        self._failed: Address | None = None
        self._connect_error: SwarmError | None = None
        self._calls: Counter[Connection] = Counter()
        self._watched: Connection | None = None

    def trust_roots(self, bundle_pem: str) -> None:
        """Trust the roots that a manager has just sent over this channel."""
        self._context.learn(roots_pem=bundle_pem)

    def unary_unary(self, method: str, *codecs: Any, **kwargs: Any) -> Callable[..., Any]:
        async def call(request: Any, **options: Any) -> Any:
            def send(connection: Connection) -> Awaitable[Any]:
                response: Awaitable[Any] = connection.channel.unary_unary(method, *codecs, **kwargs)(request, **options)
                return response

            attempts = _Attempts(method, self._context)
            early_read = EarlyRead(send) if _may_send_early(method) else None
            while True:
                async with self._connection(attempts, early_read) as connection:
                    if not attempts.is_read_only:
                        self._context.selected.announce()
                    try:
                        with _reconnecting_after_rotation():
                            return await (early_read.response(connection) if early_read else send(connection))
                    except (Unreachable, NoLeader) as error:
                        self._abandon(connection)
                        attempts.continue_or_raise(error, connection.address)

        return call

    def unary_stream(self, method: str, *codecs: Any, **kwargs: Any) -> Callable[..., AsyncIterator[Any]]:
        async def call(request: Any, **options: Any) -> AsyncIterator[Any]:
            attempts, has_begun = _Attempts(method, self._context), False
            while True:
                # Not `_connection`: at exit, asyncio may close that generator before this one, which then fails.
                async with AsyncExitStack() as stack:
                    connection = await self._acquire(attempts)
                    stack.push_async_callback(self._release, connection)
                    self._watch_roots(connection)
                    stream = connection.channel.unary_stream(method, *codecs, **kwargs)(request, **options)
                    try:
                        with _reconnecting_after_rotation():
                            async for response in stream:
                                has_begun = True
                                yield response
                        return
                    except Unavailable as error:
                        self._abandon(connection)
                        if has_begun or not isinstance(error, Unreachable | NoLeader):
                            raise
                        attempts.continue_or_raise(error, connection.address)
                    finally:
                        stream.cancel()

        return call

    def stream_unary(self, method: str, *codecs: Any, **kwargs: Any) -> Callable[..., Any]:
        """A stream of requests cannot be sent twice, so such calls do not fail over."""

        async def call(requests: Any, **options: Any) -> Any:
            async with self._connection(_Attempts(method, self._context)) as connection:
                return await connection.channel.stream_unary(method, *codecs, **kwargs)(requests, **options)

        return call

    def stream_stream(self, method: str, *codecs: Any, **kwargs: Any) -> Callable[..., AsyncIterator[Any]]:
        async def call(requests: Any, **options: Any) -> AsyncIterator[Any]:
            connection = await self._acquire(_Attempts(method, self._context))
            try:
                async for response in connection.channel.stream_stream(method, *codecs, **kwargs)(requests, **options):
                    yield response
            finally:
                await self._release(connection)

        return call

    @asynccontextmanager
    async def open_stream(
        self, method: str, open_on: Callable[[Any], AbstractAsyncContextManager[T]]
    ) -> AsyncIterator[T]:
        """Open a stream by entering `open_on(channel)`. Unlike `stream_stream`, try other managers if that fails."""
        attempts = _Attempts(method, self._context)
        while True:
            async with self._connection(attempts) as connection, AsyncExitStack() as stack:
                self._watch_roots(connection)
                try:
                    with _reconnecting_after_rotation():
                        stream = await stack.enter_async_context(open_on(connection.channel))
                except (Unreachable, NoLeader) as error:
                    self._abandon(connection)
                    attempts.continue_or_raise(error, connection.address)
                else:
                    yield stream
                    return

    async def switch_manager(self) -> None:
        """Send further calls to another manager, if one answers quickly."""
        async with self._lock:
            previous = self._current
            if previous is None or (other := await self._connector.connect_to_other(previous.address)) is None:
                return
            self._current = other
            if not self._calls[previous]:
                del self._calls[previous]
                await previous.close()

    @asynccontextmanager
    async def _connection(
        self, attempts: "_Attempts", early_read: EarlyRead | None = None
    ) -> AsyncIterator[Connection]:
        """Yield the current connection. An abandoned connection is closed after its last call."""
        connection = await self._acquire(attempts, early_read)
        try:
            yield connection
        finally:
            await self._release(connection)

    async def _acquire(self, attempts: "_Attempts", early_read: EarlyRead | None = None) -> Connection:
        earlier_error = self._connect_error
        with self._connector.sending_early(early_read):
            async with self._lock:
                if self._current is None and self._connect_error and self._connect_error is not earlier_error:
                    raise self._connect_error  # this call has waited for that attempt
                connection = self._current = self._current or await self._connect(attempts)
        self._calls[connection] += 1
        return connection

    async def _release(self, connection: Connection) -> None:
        self._calls[connection] -= 1
        if connection is not self._current and not self._calls[connection]:
            del self._calls[connection]
            await connection.close()

    async def _connect(self, attempts: "_Attempts") -> Connection:
        try:
            return await self._connector.connect(try_last=self._failed, excluded=attempts.leaderless)
        except SwarmError as error:
            if not attempts.leaderless:  # otherwise some managers were not tried
                self._connect_error = error
            if attempts.no_leader and isinstance(error, Unreachable):
                raise attempts.no_leader from None
            raise

    def _abandon(self, connection: Connection) -> None:
        if connection is self._current:
            self._current, self._failed = None, connection.address

    def _watch_roots(self, connection: Connection) -> None:
        if connection is not self._watched:
            self._watched = connection
            self._connector.watch_cluster_contact(connection)


class _Attempts:
    """Tracks the attempts of one call, and decides whether it may be retried."""

    def __init__(self, method: str, context: Context) -> None:
        self.is_read_only = rule_of(method).only_looks
        self.leaderless: set[Address] = set()
        self.no_leader: NoLeader | None = None
        self._context = context
        self._reconnects = 0

    def continue_or_raise(self, error: Unreachable | NoLeader, address: Address) -> None:
        if isinstance(error, NoLeader):  # nothing was done; this manager may be cut off from the majority
            self.leaderless.add(address)
            self.no_leader = error
            if self.leaderless.issuperset(self._context.addresses):
                raise error
            return
        if error.was_sent and not self.is_read_only:
            raise OutcomeUnknown(f"the manager did not confirm the request: {error.message}") from error
        self._reconnects += 1
        if self._reconnects > RECONNECTS_MAX:
            raise error


def _may_send_early(method: str) -> bool:
    """Whether the method is a read that every user may call: several managers may get it, and audit a refusal."""
    rule = rule_of(method)
    return rule.only_looks and rule.user is UserRole.VIEWER and rule.scoped


@contextmanager
def _reconnecting_after_rotation() -> Iterator[None]:
    """Treat a connection whose root was retired as lost. The next connection uses a new certificate."""
    try:
        yield
    except PermissionDenied as error:
        if error.reason != Reason.ROOT_RETIRED:
            raise
        raise Unreachable("disconnected because the cluster's root CA was rotated", remedy="Try again.") from error


@asynccontextmanager
async def open_context_channel(selected: SelectedContext) -> AsyncIterator[FailoverChannel]:
    """Yield a channel to the context's cluster, which connects at its first call. Raises what `load_context` raises."""
    context = _load_once(selected)
    async with open_dialer(context.via, selected.notify) as dialer:
        yield FailoverChannel(Connector(context, dialer))


_load_once = lru_cache(maxsize=1)(load_context)
"""A command may connect several times, and a read-only context keeps its certificate only in memory."""
