"""Migrate the store at the start of a leader's term, and again once the last manager is upgraded.

The migration is made of ordinary writes, so the managers' states stay equal, and any leader can continue it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Final

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.common.upgrade_paths import unsupported_upgrade
from pyswarm.manager.core.leader.failures import FailureLog
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.migrations.steps import changes_of, pending_steps
from pyswarm.manager.raft.port import Consensus, Member
from pyswarm.manager.store import formats
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import raft_pb2 as pb

log = get_logger(__name__)

POLL_SECONDS: Final = 2.0


@dataclass(frozen=True, kw_only=True)
class Migrator:
    store: Store
    writer: Writer
    consensus: Consensus
    clock: Clock
    failure_log: FailureLog
    ping: Callable[[str], Awaitable[pb.RaftPingResponse]]

    async def lead_when_migrated(self, lead: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `lead`, which has the leader's loops and opens its API, whenever no step of the migration is due."""
        await self._refuse_old_managers()
        await self._migrate(has_older_managers=len(self.consensus.members()) > 1)

        if formats.has_older_managers(self.store.view):
            async with asyncio.TaskGroup() as group:
                leading = group.create_task(lead(), name="lead-previous-format")
                await self._wait_for_all_managers()
                leading.cancel()
            await self._migrate(has_older_managers=False)

        await lead()

    async def stop_beside_old_managers(self) -> None:
        """Raise FailedPrecondition if this manager turns out to follow a release before the previous one."""
        while self.store.view.cluster is None:
            await self.store.wait_for_change(self.store.view.version, ["cluster"])
        await self._refuse_old_managers()

    async def _refuse_old_managers(self) -> None:
        """The first write of the migration would stop such managers, and could cost the cluster its quorum."""
        cluster = self.store.view.cluster
        if cluster is None or cluster.format >= formats.PREVIOUS_FORMAT:
            return

        for member, newest_format in (await self._ask_formats()).items():
            if newest_format is not None and newest_format < formats.PREVIOUS_FORMAT:
                raise unsupported_upgrade(f"the manager at {member.api_addr}")

    async def _migrate(self, *, has_older_managers: bool) -> None:
        if pending_steps(self.store.view, has_older_managers=has_older_managers):
            loop = Loop("store-format", lambda _: self._run_steps(has_older_managers=has_older_managers))
            await run_loops([loop], self.failure_log)

    async def _run_steps(self, *, has_older_managers: bool) -> None:
        for step in pending_steps(self.store.view, has_older_managers=has_older_managers):
            # In a thread: a scan of all tasks could delay the heartbeats beyond the followers' election timeout.
            changes = await asyncio.to_thread(changes_of, step, self.store.view, now=self.clock.now())
            if not changes:
                continue

            log.info("migrating the store", step=step.__name__, changes=len(changes))
            outcome = await self.writer.write_batch(changes, are_stamped=True)
            if outcome.conflicted_parts:
                raise outcome.conflicted_parts[0].conflict

    async def _wait_for_all_managers(self) -> None:
        """A manager that does not respond may come back with the previous release, so it counts until it is removed."""
        while True:
            answers = await self._ask_formats()
            if all((answers.get(member) or 0) >= formats.FORMAT for member in self.consensus.members()):
                return
            await asyncio.sleep(POLL_SECONDS)

    async def _ask_formats(self) -> dict[Member, int | None]:
        """Return the newest format that each manager reads; None for one that does not respond."""
        members = self.consensus.members()
        return dict(zip(members, await asyncio.gather(*map(self._ask_format, members)), strict=True))

    async def _ask_format(self, member: Member) -> int | None:
        if member.raft_id == self.consensus.self_member.raft_id:
            return formats.FORMAT
        try:
            response = await self.ping(member.api_addr)
        except SwarmError as error:
            log.debug("failed to ask a manager for its store format", node=member.node_id, reason=error.message)
            return None
        return response.format if response.node_id == member.node_id else None
