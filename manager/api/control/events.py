"""Control.Events: replay the events in this manager's history, then stream new ones."""

import asyncio
from collections.abc import AsyncIterator

from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.caller import caller_rights, commit_filter
from pyswarm.manager.api.explain.events import KINDS, user_events
from pyswarm.manager.store.store import Commit, Store, Subscription
from pyswarm.manager.store.transition import Event
from pyswarm.proto.errors import InvalidArgument, VersionTooOld
from pyswarm.proto.v1 import control_pb2 as pb

QUEUE_LIMIT = 16_384


async def stream_events(store: Store, request: pb.EventsRequest, clock: Clock) -> AsyncIterator[pb.ClusterEvent]:
    """Yield one untyped message with the start time of this manager's history, then one message per event.

    The stream ends by itself if `until` is in the past.

    Raises:
        InvalidArgument: the request names an unknown kind.
        Overrun: the caller does not keep up.
    """
    unknown = sorted(set(request.kinds) - set(KINDS))
    if unknown:
        raise InvalidArgument(f"unknown event type: {', '.join(unknown)}", remedy=f"Types are {', '.join(KINDS)}.")
    kinds = set(request.kinds) or set(KINDS)
    rights = caller_rights()
    filter_commit = commit_filter(rights)
    is_past = 0 < request.until <= clock.now()
    history_start, subscription = _follow(store, with_history=request.since > 0 or is_past)
    with subscription:
        yield pb.ClusterEvent(at=history_start)
        while not is_past or subscription.waiting:
            commit = await anext(subscription)
            await asyncio.sleep(0)  # yield to the loop: thousands of commits may all be filtered out
            visible = filter_commit(commit)
            at = _time_of(visible)
            if at >= request.since and not 0 < request.until < at:
                for message in _messages(visible, at, kinds, rights):
                    yield message


def _follow(store: Store, *, with_history: bool) -> tuple[float, Subscription]:
    """Return the start time of the history, and a subscription from then or from now on."""
    while with_history and (commits := store.history()):
        try:
            return _time_of(commits[0]), store.watch_after(commits[0].version - 1, limit=QUEUE_LIMIT)
        except VersionTooOld:
            continue  # the oldest commit was just evicted
    _, subscription = store.view_and_watch(limit=QUEUE_LIMIT)
    return 0.0, subscription


def _messages(commit: Commit, at: float, kinds: set[str], rights: Rights) -> list[pb.ClusterEvent]:
    events = [_redacted(event, rights) for event in commit.events]
    return [
        pb.ClusterEvent(
            type=e.type,
            action=e.action,
            id=e.id,
            attributes={key: rights.mask(text) for key, text in e.attributes.items()},
            at=at,
            index=commit.version,
        )
        for e in user_events(events, commit.snapshot)
        if e.type in kinds
    ]


def _time_of(commit: Commit) -> float:
    """Deletions that were written before format 8 have no time, and get that of their latest replay."""
    times = (event.deleted_at if event.action == "delete" else event.object.updated_at for event in commit.events)
    return max(times, default=0.0) or commit.applied_at


def _redacted(event: Event, rights: Rights) -> Event:
    if event.kind == "task":  # redact the old task too, because the event reports what changed
        return replace(event, object=rights.redact(event.object), old=event.old and rights.redact(event.old))
    return replace(event, object=rights.redact(event.object)) if event.kind == "volume" else event
