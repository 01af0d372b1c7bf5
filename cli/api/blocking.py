"""The blocking client. It implements no method: each one runs that of the asyncio client, and has its signature."""

import asyncio
import concurrent.futures
import functools
import math
import threading
import warnings
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from pyswarm.cli.api.client import Client, open_client, settings_for
from pyswarm.cli.api.loop_thread import Call, loop_thread
from pyswarm.cli.notices import Listener, listening, warning_of
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import FailedPrecondition, Problem

P = ParamSpec("P")
T = TypeVar("T")

_READ_AHEAD_ITEMS = 1000
"""A stream's items reach the caller's thread in batches, because a handover takes as long as reading a hundred."""

_deadline = ContextVar("pyswarm_deadline", default=math.inf)


def connect(context: str | None = None) -> "BlockingClient":
    """Return a client of the context's cluster, by default of the cluster that the `pyswarm` command would use."""
    return BlockingClient(settings_for(context))


class _WarningCollector(Listener):
    def __init__(self) -> None:
        self.problems: list[Problem] = []

    def warning(self, problem: Problem) -> None:
        self.problems.append(problem)


def _blocking(method: Callable[Concatenate[Client, P], Awaitable[T]]) -> Callable[Concatenate["BlockingClient", P], T]:
    @functools.wraps(method)
    def call(self: "BlockingClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        collector = _WarningCollector()

        async def run() -> T:
            with listening(collector):
                return await method(self._session.client, *args, **kwargs)

        # Here a warning has the caller's line, and a filter that makes it an error cannot interrupt the operation.
        try:
            return self._session.run(run)
        finally:
            for problem in collector.problems:
                warnings.warn(warning_of(problem), stacklevel=2)

    return call


def _iterating(
    method: Callable[Concatenate[Client, P], AsyncIterator[T]],
) -> Callable[Concatenate["BlockingClient", P], Iterator[T]]:
    @functools.wraps(method)
    def iterate(self: "BlockingClient", /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        # As a generator, it keeps the client from being collected while the caller iterates.
        yield from self._session.iterate(method(self._session.client, *args, **kwargs))

    return iterate


class BlockingClient:
    """Made by `connect`. Threads may share it. It is closed by `close`, a `with` block, or garbage collection."""

    def __init__(self, settings: Settings) -> None:
        self._session = _Session(settings)
        self._finalizer = weakref.finalize(self, self._session.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Cancel the calls of other threads, and disconnect."""
        self._finalizer()

    @contextmanager
    def timeout(self, seconds: float) -> Iterator[None]:
        """Cancel the call that this thread makes or waits for after that time, and raise TimeoutError."""
        token = _deadline.set(min(_deadline.get(), SYSTEM_CLOCK.monotonic() + seconds))
        try:
            yield
        finally:
            _deadline.reset(token)

    info = _blocking(Client.info)
    explain = _blocking(Client.explain)
    follow_events = _iterating(Client.follow_events)

    up = _blocking(Client.up)
    plan = _blocking(Client.plan)
    down = _blocking(Client.down)
    build = _blocking(Client.build)
    deploy = _blocking(Client.deploy)
    rollback_stack = _blocking(Client.rollback_stack)
    promote = _blocking(Client.promote)
    history = _blocking(Client.history)
    diff = _blocking(Client.diff)
    plan_rollback = _blocking(Client.plan_rollback)
    wait_for_release = _blocking(Client.wait_for_release)
    abort_release = _blocking(Client.abort_release)
    lock_stack = _blocking(Client.lock_stack)
    unlock_stack = _blocking(Client.unlock_stack)
    remove_stack = _blocking(Client.remove_stack)

    run = _blocking(Client.run)
    plan_run = _blocking(Client.plan_run)
    backup_stack = _blocking(Client.backup_stack)
    plan_backup_stack = _blocking(Client.plan_backup_stack)
    maintenance_on = _blocking(Client.maintenance_on)
    plan_maintenance_on = _blocking(Client.plan_maintenance_on)
    maintenance_off = _blocking(Client.maintenance_off)
    plan_maintenance_off = _blocking(Client.plan_maintenance_off)

    services = _blocking(Client.services)
    service = _blocking(Client.service)
    create_service = _blocking(Client.create_service)
    update_service = _blocking(Client.update_service)
    restart_service = _blocking(Client.restart_service)
    remove_service = _blocking(Client.remove_service)
    rollback_service = _blocking(Client.rollback_service)
    scale = _blocking(Client.scale)
    wait = _blocking(Client.wait)
    tasks = _blocking(Client.tasks)
    exec = _blocking(Client.exec)
    run_job = _blocking(Client.run_job)
    service_logs = _iterating(Client.service_logs)
    search_logs = _iterating(Client.search_logs)

    networks = _blocking(Client.networks)
    create_network = _blocking(Client.create_network)
    remove_network = _blocking(Client.remove_network)

    volumes = _blocking(Client.volumes)
    create_volume = _blocking(Client.create_volume)
    remove_volume = _blocking(Client.remove_volume)
    stack_volumes = _blocking(Client.stack_volumes)
    remove_stack_volumes = _blocking(Client.remove_stack_volumes)

    backup_volume = _blocking(Client.backup_volume)
    volume_backups = _blocking(Client.volume_backups)
    verify_volume = _blocking(Client.verify_volume)
    restore_volume = _blocking(Client.restore_volume)
    saved_data = _blocking(Client.saved_data)
    backup_cluster = _blocking(Client.backup_cluster)

    secrets = _blocking(Client.secrets)
    create_secret = _blocking(Client.create_secret)
    remove_secret = _blocking(Client.remove_secret)
    configs = _blocking(Client.configs)
    create_config = _blocking(Client.create_config)
    remove_config = _blocking(Client.remove_config)
    rotate_payload = _blocking(Client.rotate_payload)

    nodes = _blocking(Client.nodes)
    node = _blocking(Client.node)
    label_node = _blocking(Client.label_node)
    plan_drain = _blocking(Client.plan_drain)
    drain_node = _blocking(Client.drain_node)
    activate_node = _blocking(Client.activate_node)
    promote_node = _blocking(Client.promote_node)
    demote_node = _blocking(Client.demote_node)
    remove_node = _blocking(Client.remove_node)


class _Session:
    """An open asyncio client and its calls. One task enters and leaves the connection, which has a task group."""

    def __init__(self, settings: Settings) -> None:
        self._calls: set[Call[Any]] = set()
        self._closed = threading.Event()

        opened = concurrent.futures.Future[Client]()
        self._connection = Call(lambda: _hold_open(settings, opened))
        try:
            self.client = Call(lambda: asyncio.wrap_future(opened)).result(deadline=_deadline.get())
        except BaseException:
            self._connection.stop()
            raise

    def run(self, action: Callable[[], Awaitable[T]]) -> T:
        with self._started(action) as call:
            return call.result(deadline=_deadline.get())

    def iterate(self, stream: AsyncIterator[T]) -> Iterator[T]:
        queue: asyncio.Queue[T | None] = asyncio.Queue(_READ_AHEAD_ITEMS)
        with self._started(lambda: _fill(queue, stream)) as reader:
            try:
                while True:
                    for item in self.run(lambda: _take_all(queue)):
                        if item is None:
                            reader.result()  # raises what has ended the stream
                            return
                        yield item
            finally:
                reader.cancel()

    @contextmanager
    def _started(self, action: Callable[[], Awaitable[T]]) -> Iterator[Call[T]]:
        """Start a call that `close` cancels."""
        if self._closed.is_set():
            raise _closed_error()
        if self._connection.future.done():
            self._connection.future.result()  # raises what has ended the connection
        if SYSTEM_CLOCK.monotonic() >= _deadline.get():
            raise TimeoutError("the client's timeout has expired")

        call = Call(action)
        self._calls.add(call)
        if self._closed.is_set():
            call.cancel()  # `close` has run in another thread meanwhile, and may have missed this call
        try:
            yield call
        except concurrent.futures.CancelledError:
            raise _closed_error() from None
        finally:
            self._calls.discard(call)

    def close(self) -> None:
        self._closed.set()
        thread = loop_thread()
        if thread.was_forked:
            return
        for call in (*self._calls.copy(), self._connection):
            if thread.is_current:  # the garbage collector may run there, and must not wait for that thread
                call.cancel()
            else:
                call.stop()


async def _hold_open(settings: Settings, opened: concurrent.futures.Future[Client]) -> None:
    """Keep a client open until cancelled. `opened` gets the client, or the reason why there is none."""
    try:
        async with open_client(settings) as client:
            opened.set_result(client)
            await asyncio.Event().wait()
    except Exception as error:
        if opened.done():
            raise
        opened.set_exception(error)


async def _fill(queue: asyncio.Queue[T | None], stream: AsyncIterator[T]) -> None:
    """Put the items into the queue, and None after the last one, also if the stream fails."""
    try:
        async for item in stream:
            await queue.put(item)
    except Exception:
        await queue.put(None)
        raise
    await queue.put(None)


async def _take_all(queue: asyncio.Queue[T]) -> list[T]:
    """Wait for an item, and return it with all that are queued behind it."""
    first = await queue.get()
    return [first, *(queue.get_nowait() for _ in range(queue.qsize()))]


def _closed_error() -> FailedPrecondition:
    return FailedPrecondition("the client is closed", remedy="Call pyswarm.connect() for a new one.")
