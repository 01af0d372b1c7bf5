"""Connect the caller of the current RPC to the pure rules of manager/api/access."""

import asyncio
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from pyswarm.common.rpc.identity import current_user, is_in_call
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.managed_objects import check_callers_changes
from pyswarm.manager.api.access.rights import Rights, rights_of
from pyswarm.manager.api.access.view import EventFilter, view_of
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit


def caller_rights() -> Rights:
    return rights_of(current_user())


def authorize_caller(snapshot: Snapshot, changes: Sequence[Change]) -> None:
    """The `Writer`'s check of every write. Raises PermissionDenied."""
    if (user := current_user()) is not None:
        authorize(rights_of(user), snapshot, changes)
    if is_in_call():
        check_callers_changes(snapshot, changes)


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
    return snapshot if rights.scope is None else await asyncio.to_thread(view_of, snapshot, rights)
