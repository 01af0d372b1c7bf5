"""Apply network updates from the managers to the components of the node's network.

Updates that arrive while the components are busy are applied as one batch. A component that fails gets no further
incremental changes: it does a full resync against the views until that succeeds, while the others continue.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from pyswarm.common.concurrency.retry import wait_for_event
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.worker.network.model.backend_filter import BackendFilter
from pyswarm.worker.network.model.peer_paths import PeerPath, changes_path_states
from pyswarm.worker.network.model.subnet_overlap import SubnetOverlaps
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.model.views import Changes, Follower, Views, apply_updates, as_update
from pyswarm.worker.network.node.view_file import ViewFile

log = get_logger(__name__)

RETRY_SECONDS = 2.0

BUG_REMEDY = "This is a bug in pyswarm: please report it, with the log of the node's worker."

PENDING_UPDATES_MAX = 1_000
"""Beyond this many, pending updates are merged into one."""


class ViewSync:
    """Passes view updates to the followers, in order. `file` is None if the node is not in a cluster.

    The followers receive the views through a `BackendFilter`. `views` and the file hold the unfiltered views.
    """

    def __init__(self, file: ViewFile | None, followers: Sequence[Follower]) -> None:
        self.views = Views()
        self._file = file
        self._followers = followers
        self._failed: dict[Follower, NetworkTrouble] = {}
        self._pending: list[NetworkUpdate] = []
        self._latest = self.views
        """The views that the pending updates apply to."""
        self._has_updates = asyncio.Event()
        self._received_count = self._applied_count = 0
        self._progress = asyncio.Condition()
        self._overlaps = SubnetOverlaps()
        self._lock = asyncio.Lock()
        self._needs_resync = False
        self._backend_filter = BackendFilter(self.views)
        self._unreachable: frozenset[PeerPath] = frozenset()

    async def start(self, local: NetworkUpdate | None = None) -> None:
        """Resync the followers with the last stored views, and with what the node itself adds in `local`."""
        views = self._file.read() if self._file is not None else Views()
        if local:
            self._overlaps.record_local_update(local, Views())
            views, _ = apply_updates(Views(), [*self._overlaps.filter_updates([as_update(views)], views), local])
        self.views = self._latest = views
        self._backend_filter = BackendFilter(views)
        for follower in self._followers:
            await self._attempt(follower, follower.converge(self.views))

    def take(self, update: NetworkUpdate) -> None:
        self._pending.append(update)
        if len(self._pending) > PENDING_UPDATES_MAX:
            self._pending = [as_update(apply_updates(self._latest, self._pending)[0])]
        self._received_count += 1
        self._has_updates.set()

    def set_unreachable(self, paths: frozenset[PeerPath]) -> None:
        """Make the followers skip the backends behind these paths, for services that have others."""
        if paths != self._unreachable:
            self._unreachable = paths
            self._has_updates.set()

    async def wait_until_applied(self) -> None:
        """Return once all updates received so far have been applied, as far as possible."""
        received = self._received_count
        async with self._progress:
            await self._progress.wait_for(lambda: self._applied_count >= received)

    async def until(self, predicate: Callable[[Views], bool]) -> None:
        """Return once the applied views satisfy a predicate."""
        async with self._progress:
            await self._progress.wait_for(lambda: predicate(self.views))

    async def apply(self, update: NetworkUpdate) -> None:
        """Apply an update of the local networks now, even without `run`. Raises like
        `SubnetOverlaps.record_local_update`.
        """
        if not update:
            return
        async with self._lock:
            released = self._overlaps.record_local_update(update, self._latest)
            await self._follow([update, released], to_store=[released] if released else [])

    async def resync(self) -> None:
        """Have every follower do a full resync now."""
        async with self._lock:
            self._needs_resync = True
            await self._follow([], to_store=[])

    async def forget_cluster(self) -> None:
        """Keep only the node's local networks. `run` must not be running."""
        async with self._lock:
            self._pending, self._file, self._needs_resync = [], None, True
            await self._follow(self._overlaps.filter_updates([as_update(Views())], self._latest), to_store=[])

    def problems(self) -> tuple[NetworkTrouble, ...]:
        return (*self._failed.values(), *self._overlaps.problems().values())

    def failures(self) -> tuple[NetworkTrouble, ...]:
        """Return the error of each follower that currently cannot apply the views."""
        return tuple(self._failed.values())

    def why_held_back(self, network_id: str) -> NetworkTrouble | None:
        return self._overlaps.problems().get(network_id)

    async def run(self) -> None:
        """Apply updates until cancelled."""
        while True:
            await wait_for_event(self._has_updates, seconds=RETRY_SECONDS if self._failed else None)
            self._has_updates.clear()
            async with self._lock:
                updates = self._overlaps.filter_updates(self._pending, self._latest)
                self._pending, received = [], self._received_count
                await self._follow(updates, to_store=updates)
            async with self._progress:
                self._applied_count = received
                self._progress.notify_all()

    async def _follow(self, updates: Sequence[NetworkUpdate], *, to_store: Sequence[NetworkUpdate]) -> None:
        views, changes = apply_updates(self._latest, updates)
        has_changed = changes or views != self._latest
        self._needs_resync |= changes_path_states(self._latest, views, changes)
        self._latest = views
        if has_changed and to_store and self._file is not None:
            self._file.add(to_store, views)
        try:
            await self._notify_followers(*self._backend_filter.apply(views, changes, self._unreachable))
        except asyncio.CancelledError:
            self._needs_resync = True
            self._has_updates.set()  # `run` resyncs
            raise
        finally:
            self.views = views
            if self._failed and not to_store and changes:
                self._has_updates.set()  # `run` resyncs
        self._needs_resync = False

    async def _notify_followers(self, views: Views, changes: Changes) -> None:
        for follower in self._followers:
            if follower in self._failed or self._needs_resync:
                await self._attempt(follower, follower.converge(views))
            elif changes:
                await self._attempt(follower, follower.follow(views, changes))

    async def _attempt(self, follower: Follower, work: Awaitable[None]) -> None:
        try:
            await work
        except SwarmError as error:
            self._record_failure(follower, NetworkTrouble(error.message, error.remedy))
        except OSError as error:
            self._record_failure(follower, NetworkTrouble(f"failed to set up the node's network: {error}"))
        except Exception as error:  # crashing here at each start would stop the node from running its tasks
            if follower not in self._failed:
                log.exception("unexpected error in a network component", part=type(follower).__name__)
            self._record_failure(
                follower, NetworkTrouble(f"unexpected error in the node's network: {error!r}", BUG_REMEDY)
            )
        else:
            self._failed.pop(follower, None)

    def _record_failure(self, follower: Follower, problem: NetworkTrouble) -> None:
        if self._failed.get(follower) != problem:
            part = type(follower).__name__
            log.error("a network component is out of sync with the managers", part=part, reason=problem.what)
        self._failed[follower] = problem
