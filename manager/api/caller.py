"""Connect the caller of the current RPC to the pure rules of manager/api/access, and run its slow reads."""

import asyncio
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from typing import Final, ParamSpec, TypeVar
from weakref import WeakValueDictionary

from msgspec.structs import replace

from pyswarm.common.rpc.identity import current_caller, current_user, is_in_call
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.managed_objects import check_callers_changes
from pyswarm.manager.api.access.quotas import check_quotas
from pyswarm.manager.api.access.rights import Rights, rights_of
from pyswarm.manager.api.access.stack_locks import check_stack_locks
from pyswarm.manager.api.access.view import EventFilter, view_of
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit

P = ParamSpec("P")
T = TypeVar("T")

THREADS_PER_USER: Final = 2

_user_threads: Final[WeakValueDictionary[str, ThreadPoolExecutor]] = WeakValueDictionary()
"""By user id. A pool and its threads end with its last piece of work."""

_has_left: Final[ContextVar[threading.Event | None]] = ContextVar("has_left", default=None)


def caller_rights() -> Rights:
    return rights_of(current_user())


def caller_name() -> str:
    """Return how a stack's history names the caller. Whoever is not a user is the administrator of a manager."""
    user = current_user()
    return "root" if user is None else user.spec.name


def authorize_caller(snapshot: Snapshot, changes: Sequence[Change]) -> None:
    """The `Writer`'s check of every write. Raises PermissionDenied."""
    if (user := current_user()) is not None:
        authorize(rights_of(user), snapshot, changes)
    if is_in_call():
        check_callers_changes(snapshot, changes)
        check_quotas(snapshot, changes)
        check_stack_locks(snapshot, changes, user=caller_name())


def if_visible(snapshot: Snapshot, stack: str) -> Snapshot:
    """Return an empty snapshot if the stack is outside the caller's scope, so that it is reported as not found."""
    return snapshot if caller_rights().has_stack(stack) else Snapshot()


def commit_filter(rights: Rights) -> Callable[[Commit], Commit]:
    """Return a function that removes other stacks' events from the commits of one stream.

    The auth interceptor ends a user's streams when their role or scope changes, so `rights` stays valid throughout.
    """
    if rights.scope is None:
        return lambda commit: commit
    events = EventFilter(rights.scope)
    return lambda commit: replace(commit, events=events.visible(commit.events, commit.snapshot))


async def visible_part(snapshot: Snapshot, rights: Rights) -> Snapshot:
    """Return the snapshot as the caller sees it. Filtering scans all services, which is too slow for the event loop."""
    return snapshot if rights.scope is None else await in_callers_thread(view_of, snapshot, rights)


async def in_callers_thread(work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Like `asyncio.to_thread`, but a user's work queues for threads of its own, and cannot hold up anybody else's.

    Work that is still queued when the call is cancelled never starts. Long work must call `check_caller_waits`.
    """
    user_id = current_caller().user_id if is_in_call() else ""
    pool = _user_threads.setdefault(user_id, ThreadPoolExecutor(THREADS_PER_USER)) if user_id else None

    def run(_pool: ThreadPoolExecutor | None) -> T:  # the argument keeps the pool registered after a cancellation
        _has_left.set(has_left)
        return work(*args, **kwargs)

    has_left = threading.Event()
    try:
        return await asyncio.get_running_loop().run_in_executor(pool, copy_context().run, run, pool)
    finally:
        has_left.set()


def check_caller_waits() -> None:
    """End the work of `in_callers_thread` if its call was cancelled."""
    if (has_left := _has_left.get()) is not None and has_left.is_set():
        raise asyncio.CancelledError
