"""Apply network updates from the managers to the components of the node's network.

Updates that arrive while the components are busy are applied as one batch. A component that fails gets no further
incremental changes: it does a full resync against the views until that succeeds, while the others continue.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from pyswarm.proto.errors import SwarmError
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.worker.network.backend_filter import BackendFilter
from pyswarm.worker.network.held_back import HeldBack
from pyswarm.worker.network.path.rounds import Way
from pyswarm.worker.network.view_file import ViewFile
from pyswarm.worker.network.views import Changes, Follower, News, Views, after, as_news

log = get_logger(__name__)

RETRY_SECONDS = 2.0

BROKEN_REMEDY = "This is a bug in pyswarm: please report it, with the log of the node's worker."

NEWS_WAITING_MAX = 1_000
"""Beyond this many, pending updates are merged into one."""


class Following:
    """`views` are those that the followers were last given, in their order. A node without a cluster has no `file`.

    The followers get them through a `BackendFilter`; `views` and the file keep what the managers sent.
    """

    def __init__(self, file: ViewFile | None, followers: Sequence[Follower]) -> None:
        self.views = Views()
        self._file = file
        self._followers = followers
        self._failed: dict[Follower, NetworkTrouble] = {}
        self._waiting: list[News] = []
        self._newest = self.views
        """The views that the pending updates apply to."""
        self._has_news = asyncio.Event()
        self._taken = self._followed = 0
        self._progress = asyncio.Condition()
        self._held_back = HeldBack()
        self._one_at_a_time = asyncio.Lock()
        self._was_cut_off = False
        self._backend_filter = BackendFilter(self.views)
        self._unreachable: frozenset[Way] = frozenset()

    async def start(self, own: News | None = None) -> None:
        """Resync the followers with the last stored views, and with the node's local networks in `own`."""
        views = self._file.read() if self._file is not None else Views()
        if own:
            self._held_back.admit(own, Views())
            views, _ = after(Views(), [*self._held_back.sift([as_news(views)], views), own])
        self.views = self._newest = views
        self._backend_filter = BackendFilter(views)
        for follower in self._followers:
            await self._attempt(follower, follower.converge(self.views))

    def take(self, news: News) -> None:
        self._waiting.append(news)
        if len(self._waiting) > NEWS_WAITING_MAX:
            self._waiting = [as_news(after(self._newest, self._waiting)[0])]
        self._taken += 1
        self._has_news.set()

    def set_unreachable(self, ways: frozenset[Way]) -> None:
        """Have the followers skip the backends behind these paths, for services that have others."""
        if ways != self._unreachable:
            self._unreachable = ways
            self._has_news.set()

    async def in_force(self) -> None:
        """Return once all updates received so far have been applied, as far as possible."""
        taken = self._taken
        async with self._progress:
            await self._progress.wait_for(lambda: self._followed >= taken)

    async def until(self, holds: Callable[[Views], bool]) -> None:
        """Return once the applied views satisfy a predicate."""
        async with self._progress:
            await self._progress.wait_for(lambda: holds(self.views))

    async def apply(self, own: News) -> None:
        """Apply an update of the node's local networks now, whether or not `run` runs. Raises as
        `SubnetOverlaps.admit`.
        """
        if not own:
            return
        async with self._one_at_a_time:
            freed = self._held_back.admit(own, self._newest)
            await self._follow([own, freed], kept=[freed] if freed else [])

    async def forget_cluster(self) -> None:
        """Keep only the node's local networks. `run` must not be running."""
        async with self._one_at_a_time:
            self._waiting, self._file, self._was_cut_off = [], None, True
            await self._follow(self._held_back.sift([as_news(Views())], self._newest), kept=[])

    def troubles(self) -> tuple[NetworkTrouble, ...]:
        return (*self._failed.values(), *self._held_back.troubles().values())

    def failures(self) -> tuple[NetworkTrouble, ...]:
        """Return the error of each follower that currently cannot apply the views."""
        return tuple(self._failed.values())

    def why_held_back(self, network_id: str) -> NetworkTrouble | None:
        return self._held_back.troubles().get(network_id)

    async def run(self) -> None:
        """Apply updates until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(RETRY_SECONDS if self._failed else None):
                    await self._has_news.wait()
            self._has_news.clear()
            async with self._one_at_a_time:
                told, self._waiting, taken = self._held_back.sift(self._waiting, self._newest), [], self._taken
                await self._follow(told, kept=told)
            async with self._progress:
                self._followed = taken
                self._progress.notify_all()

    async def _follow(self, told: Sequence[News], *, kept: Sequence[News]) -> None:
        views, changes = after(self._newest, told)
        is_news = changes or views != self._newest
        self._newest = views
        if is_news and kept and self._file is not None:
            self._file.add(kept, views)
        try:
            await self._hand_on(*self._backend_filter.apply(views, changes, self._unreachable))
        except asyncio.CancelledError:
            self._was_cut_off = True
            raise
        finally:
            self.views = views
            if self._was_cut_off or (self._failed and not kept and changes):
                self._has_news.set()  # `run` resyncs
        self._was_cut_off = False

    async def _hand_on(self, views: Views, changes: Changes) -> None:
        for follower in self._followers:
            if follower in self._failed or self._was_cut_off:
                await self._attempt(follower, follower.converge(views))
            elif changes:
                await self._attempt(follower, follower.follow(views, changes))

    async def _attempt(self, follower: Follower, work: Awaitable[None]) -> None:
        try:
            await work
        except SwarmError as error:
            self._note(follower, NetworkTrouble(error.message, error.remedy))
        except OSError as error:
            self._note(follower, NetworkTrouble(f"the node's network cannot be set up: {error}"))
        except Exception as error:  # a worker that ended here at each start would cost the node its tasks
            if follower not in self._failed:
                log.exception("a part of the network is broken", part=type(follower).__name__)
            self._note(follower, NetworkTrouble(f"the node's network is broken: {error!r}", BROKEN_REMEDY))
        else:
            self._failed.pop(follower, None)

    def _note(self, follower: Follower, trouble: NetworkTrouble) -> None:
        if self._failed.get(follower) != trouble:
            log.error(
                "a network component is out of sync with the managers",
                part=type(follower).__name__,
                reason=trouble.what,
            )
        self._failed[follower] = trouble
