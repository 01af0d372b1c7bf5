"""Look up users in this manager's store, as long as the store is known to be recent.

A manager that is cut off, paused or still catching up would otherwise accept a revoked key. So it holds a lease, which
it renews by applying everything that the leader has committed. It renews only while users make calls: without them,
there is no timer and no traffic.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import NoLeader, SwarmError
from pyswarm.proto.model.users import User
from pyswarm.proto.v1 import raft_pb2

log = get_logger(__name__)

LEASE_SECONDS: Final = 9.0
"""The auth interceptor rechecks open calls several times a second, so those on an isolated manager end within 10 s."""

RENEW_AFTER_SECONDS: Final = 2.0

CATCH_UP_SECONDS: Final = 3.0
"""How long one renewal may take, and how long a call waits for one: several elections of the default length."""

_PAUSE_SECONDS: Final = 0.02
"""The minimum interval between renewals. Every refused call asks for one, and concurrent requests share the next."""

_RETRY_SECONDS: Final = 0.2
_APPLY_POLL_SECONDS: Final = 0.01

FetchReport = Callable[[str], Awaitable[raft_pb2.RaftMemberReport]]


class StoredUsers:
    """Implements `UserDirectory`."""

    def __init__(self, store: Store, consensus: Consensus, *, fetch_report: FetchReport, clock: Clock) -> None:
        """`fetch_report` asks the manager at an API address for its Raft report."""
        self._store = store
        self._consensus = consensus
        self._fetch_report = fetch_report
        self._clock = clock
        self._renewed_at = -inf
        """The store has everything that was committed before this monotonic time."""
        self._renewal_requested = asyncio.Event()
        self._attempted = asyncio.Condition()

    def find(self, user_id: str) -> User | None:
        age_seconds = self._clock.monotonic() - self._renewed_at
        if age_seconds > RENEW_AFTER_SECONDS:
            self._renewal_requested.set()
        if age_seconds > LEASE_SECONDS:
            raise NoLeader(
                "this manager refuses all users: it cannot reach the leader to check for revoked keys",
                remedy="Use another manager. As root on a manager, `pyswarm raft status` shows which are unreachable.",
            )
        return self._store.view.find(User, user_id)

    async def catch_up(self) -> None:
        requested_at = self._clock.monotonic()
        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_SECONDS), self._attempted:
                while self._renewed_at < requested_at:
                    self._renewal_requested.set()
                    await self._attempted.wait()

    async def run(self) -> None:
        """Renew the lease on request, until cancelled."""
        while True:
            await self._renewal_requested.wait()
            self._renewal_requested.clear()
            is_renewed = await self._renew()
            async with self._attempted:
                self._attempted.notify_all()
            await asyncio.sleep(_PAUSE_SECONDS if is_renewed else _RETRY_SECONDS)

    async def _renew(self) -> bool:
        started_at = self._clock.monotonic()
        try:
            async with asyncio.timeout(CATCH_UP_SECONDS):
                await self._apply_committed()
        except (SwarmError, TimeoutError) as error:
            log.debug("failed to confirm the users with the leader", reason=repr(error))
            return False
        self._renewed_at = started_at
        return True

    async def _apply_committed(self) -> None:
        """Return once this manager has applied every entry that was committed before this call (Raft's ReadIndex)."""
        leadership = self._consensus.leadership
        if leadership.is_leader:
            await self._consensus.read_barrier()
            return
        if leadership.leader is None:
            raise NoLeader("the cluster has no leader")
        # The leader sets `has_quorum` only after it has confirmed its quorum.
        report = await self._fetch_report(leadership.leader.api_addr)
        if not report.has_quorum:
            raise NoLeader("the leader has lost its quorum")
        while self._consensus.applied_index < report.commit_index:  # noqa: ASYNC110 - Raft has no event for this
            await asyncio.sleep(_APPLY_POLL_SECONDS)
