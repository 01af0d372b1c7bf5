"""Freeze the containers that write to a set of volumes, so that a backup is crash-consistent.

A freeze is an ordinary pause: users see it, and a stop or an unpause ends it. The caller then gets `FreezeBroken`, and
must discard what it has read. If the daemon is killed, the next one thaws the containers (`container/adoption.py`).
"""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple

from pyswarm.agent_runtime.components import RuntimeComponents
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.record import Phase
from pyswarm.agent_runtime.container.update import ContainerUpdater
from pyswarm.common.log import get_logger
from pyswarm.common.values.container_name import task_id_of
from pyswarm.proto.errors import FailedPrecondition, SwarmError

log = get_logger(__name__)

FREEZE_SECONDS_MAX: Final = 900.0
"""How long containers may stay frozen, for example when the backup target stops responding."""


class FreezeBroken(FailedPrecondition):
    """A container may have written to the volumes during the freeze."""

    remedy = "Run the backup again."


@dataclass
class Freeze:
    """`pause_seconds` is set when the freeze ends. It stays 0 if no container had to be frozen."""

    pause_seconds: float = 0.0


class _PauseState(NamedTuple):
    """A container's `unpause_count` when the freeze began, and whether the freeze paused it rather than a user."""

    unpause_count: int
    is_ours: bool


class VolumeFreezer:
    """Freezes that share a container run sequentially, so that one cannot thaw it while the other needs it frozen."""

    def __init__(self, parts: RuntimeComponents, *, seconds_max: float = FREEZE_SECONDS_MAX) -> None:
        self._inventory = parts.inventory
        self._locks = parts.locks
        self._updater = ContainerUpdater(parts.inventory, parts.locks, parts.preparer)
        self._seconds_max = seconds_max
        self._active: dict[asyncio.Event, frozenset[str]] = {}
        """The volumes of each freeze, by the event that is set when it ends."""

    @asynccontextmanager
    async def frozen(self, volume_names: Collection[str]) -> AsyncIterator[Freeze]:
        """Keep every container from writing to the volumes during the block. Containers that would write to them cannot
        start until it ends.

        Raises FreezeBroken, at the latest on exit. After the time limit the block is cancelled, and FailedPrecondition
        is raised.
        """
        names, freeze = frozenset(volume_names), Freeze()
        entries: list[Entry] = []
        paused: dict[Entry, _PauseState] = {}
        now = asyncio.get_running_loop().time
        async with self._without_overlap(names):
            with self._locks.delaying_writers(names):
                began_at = now()
                try:
                    async with self._time_limit(names):
                        await self._wait_for_stops(names)
                        began_at, entries = now(), self._containers_to_freeze(names)
                        for entry in entries:
                            await self._locks.run_shielded(self._pause(entry, paused))
                        yield freeze
                finally:
                    resumed = await self._locks.run_shielded(self._thaw_all(entries, paused))
                    freeze.pause_seconds = now() - began_at if any(p.is_ours for p in paused.values()) else 0.0
        if resumed:
            raise _broken(resumed[0])

    @asynccontextmanager
    async def _without_overlap(self, names: frozenset[str]) -> AsyncIterator[None]:
        while overlapping := [ended for ended, others in self._active.items() if self._overlap(names, others)]:
            await overlapping[0].wait()
        ended = asyncio.Event()
        self._active[ended] = names
        try:
            yield
        finally:
            del self._active[ended]
            ended.set()

    def _overlap(self, names: frozenset[str], others: frozenset[str]) -> bool:
        return bool(names & others or set(self._containers_to_freeze(names)) & set(self._containers_to_freeze(others)))

    @asynccontextmanager
    async def _time_limit(self, names: frozenset[str]) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(self._seconds_max) as limit:
                yield
        except TimeoutError:
            if not limit.expired():
                raise
            raise FailedPrecondition(
                f"the backup of {', '.join(sorted(names))} did not finish within the {self._seconds_max:g} s limit "
                "for freezing containers",
                remedy="Check the speed of the disk and of the backup target, or back up without a freeze: --live.",
            ) from None

    def _containers_to_freeze(self, names: frozenset[str]) -> list[Entry]:
        """Return the writers and the other containers of their tasks, whose health checks may depend on a writer.

        Containers that are not running are included, because a start may be in progress.
        """
        task_ids = {_task_id(entry) for entry in self._inventory if entry.record.writes_to(names)}
        return [entry for entry in self._inventory if _task_id(entry) in task_ids]

    async def _wait_for_stops(self, names: frozenset[str]) -> None:
        """Wait for stopping containers: if frozen, they would be killed when their grace period ends."""
        for entry in self._containers_to_freeze(names):
            if entry.is_stopping:
                await entry.ended.wait()

    async def _pause(self, entry: Entry, paused: dict[Entry, _PauseState]) -> None:
        async with entry.lock:
            if entry.record.phase is Phase.PAUSED:
                paused[entry] = _PauseState(entry.unpause_count, is_ours=False)
            elif entry.record.phase is Phase.RUNNING:
                if entry.is_stopping:
                    raise _broken(entry)
                try:
                    entry.freeze_marker.touch()
                except OSError as error:
                    raise FailedPrecondition(
                        f"cannot pause container {entry.record.id} for a consistent snapshot or backup of its "
                        f"volumes: failed to write {entry.freeze_marker}: {error.strerror}",
                        remedy=f"Free disk space, or repair the disk: `df -h {entry.directory}`.",
                    ) from error
                paused[entry] = _PauseState(entry.unpause_count, is_ours=True)
                await self._updater.set_frozen(entry, frozen=True)

    async def _thaw_all(self, entries: list[Entry], paused: dict[Entry, _PauseState]) -> list[Entry]:
        """Thaw what the freeze has paused. Return the containers that did not stay paused until now."""
        resumed = []
        for entry in entries:
            # After a cancellation, `_pause` may still hold this lock, so `paused` is read only once it is free.
            async with entry.lock:
                if (pause := paused.get(entry)) is None:
                    continue
                is_intact = entry.record.phase is Phase.PAUSED and entry.unpause_count == pause.unpause_count
                if not is_intact:
                    resumed.append(entry)
                if pause.is_ours:
                    await self._thaw(entry, is_frozen=is_intact)
        return resumed

    async def _thaw(self, entry: Entry, *, is_frozen: bool) -> None:
        """Thaw a container. A failure is only logged, so that the other containers are still thawed."""
        try:
            if is_frozen:
                await self._updater.set_frozen(entry, frozen=False)
            entry.freeze_marker.unlink(missing_ok=True)
        except (SwarmError, OSError) as error:
            log.error("failed to thaw a container after a backup", container=entry.record.id, error=error)


def _task_id(entry: Entry) -> str:
    return task_id_of(entry.record.id, entry.record.config)


def _broken(entry: Entry) -> FreezeBroken:
    name = entry.record.config.name or entry.record.id
    return FreezeBroken(f"container {name} was stopped or unpaused while its volumes were frozen for the backup")
