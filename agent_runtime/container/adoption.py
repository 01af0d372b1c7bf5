"""Adopt the containers of a previous daemon, and recover when the spawner dies. Containers outlive both."""

import asyncio
import os
from collections.abc import Iterable

from pyswarm.agent_runtime.container.endings import Endings
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.facts import Froze
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.kept_volumes import KeptVolumes
from pyswarm.agent_runtime.container.launch import Launcher
from pyswarm.agent_runtime.container.life import Do
from pyswarm.agent_runtime.container.record import LOST_EXIT_CODE, Ending, Phase
from pyswarm.agent_runtime.container.recovery import Discovery, Fate
from pyswarm.agent_runtime.container.spawner.client import SpawnerClient
from pyswarm.agent_runtime.container.state_directory import StateDirectory
from pyswarm.agent_runtime.kernel.cgroups import Cgroups
from pyswarm.proto.clock import Clock
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.log import get_logger

log = get_logger(__name__)


class Adoption:
    """`tasks` owns the background tasks."""

    def __init__(
        self,
        *,
        inventory: Inventory,
        endings: Endings,
        state: StateDirectory,
        cgroups: Cgroups,
        launcher: Launcher,
        spawner: SpawnerClient,
        kept: KeptVolumes,
        clock: Clock,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._inventory = inventory
        self._endings = endings
        self._state = state
        self._cgroups = cgroups
        self._launcher = launcher
        self._spawner = spawner
        self._kept = kept
        self._clock = clock
        self._tasks = tasks

    def adopt(self, discoveries: Iterable[Discovery]) -> None:
        """Take over what the previous daemon left. Call once, after the spawner is connected."""
        for found in discoveries:
            entry = Entry(self._kept.described(found.record), self._state.path(found.record.id), self._tasks)
            self._inventory.adopt(entry)
            self._take_over(entry, found)
        for container_id in self._spawner.owned - {e.record.id for e in self._inventory if not e.cleaned.is_set()}:
            self._endings.release(container_id)
        self._sweep_cgroups()

    def _take_over(self, entry: Entry, found: Discovery) -> None:
        if found.fate is Fate.SETTLED:
            if found.record.outcome is not None:
                entry.cleaned.set()
                entry.close()
            return
        if found.record.config.tty:
            entry.reclaiming = self._tasks.create_task(self._reclaim_terminal(entry))
        else:
            entry.open_output(self._clock)
        if found.fate is Fate.LOST:
            entry.close_output()
            outcome = Ending(LOST_EXIT_CODE, self._clock.now(), error=found.reason)
            self._endings.end_without_remains(entry, outcome)
        elif found.fate is Fate.ENDED:
            self._endings.on_exit(found.record.id, None)
        else:
            entry.pidfd = found.pidfd
            if self._cgroups.is_frozen(found.record.id):
                self._inventory.learn(entry, Froze())
            self._endings.follow_up(entry, Do.WATCH)

    async def _reclaim_terminal(self, entry: Entry) -> None:
        """Resume reading from the terminal that the spawner has held open."""
        try:
            terminal = await self._spawner.terminal(entry.record.id)
        except SwarmError as error:
            log.warning("a container's terminal is lost", container=entry.record.id, error=error)
            return
        if terminal is None:
            return
        if entry.record.outcome is not None:
            os.close(terminal)
            return
        entry.open_output(self._clock, terminal)

    def _sweep_cgroups(self) -> None:
        """Remove the cgroups of containers that are not running, left by an interrupted start or removal."""
        for name in self._cgroups.names():
            entry = self._inventory.find(name)
            if entry is None or not entry.record.is_alive:
                log.info("removing a left-over cgroup", container=name)
                try:
                    self._cgroups.kill(name)
                    self._cgroups.remove(name)
                except OSError as error:
                    # A process stuck in the kernel must not keep us from serving all others.
                    log.error("cannot remove a left-over cgroup", container=name, error=error)

    def on_spawner_lost(self) -> None:
        """The spawner died: watch its containers directly, and start a new spawner for future ones."""
        for entry in self._inventory:
            if entry.record.phase in (Phase.RUNNING, Phase.PAUSED):
                self._endings.watch_orphan(entry)
            elif entry.held is not None:
                self._tasks.create_task(self._let_go_in_turn(entry))
        self._tasks.create_task(self._reconnect())

    async def _let_go_in_turn(self, entry: Entry) -> None:
        """The held child died with the spawner; a start will create a new one."""
        async with entry.turn:
            await self._launcher.let_go(entry)

    async def _reconnect(self) -> None:
        try:
            await self._spawner.connect()
        except (SwarmError, OSError) as error:
            log.error("cannot start a spawner; the next container will try again", error=error)
