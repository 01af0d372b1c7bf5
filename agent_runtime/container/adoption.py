"""Adopt the containers of a previous daemon, and recover when the spawner dies. Containers outlive both."""

import asyncio
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from pyswarm.agent_runtime.container.changes import Paused
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.exits import ExitHandler
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.launch import Launcher
from pyswarm.agent_runtime.container.lifecycle import Action
from pyswarm.agent_runtime.container.mounts.persistent_volumes import PersistentVolumes
from pyswarm.agent_runtime.container.record import LOST_EXIT_CODE, ContainerOutcome, Phase
from pyswarm.agent_runtime.container.recovery import RecoveredContainer, RecoveredState
from pyswarm.agent_runtime.container.spawner.client import SpawnerClient
from pyswarm.agent_runtime.container.state_directory import StateDirectory
from pyswarm.agent_runtime.kernel.cgroups.manager import Cgroups
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError

log = get_logger(__name__)


@dataclass(frozen=True, kw_only=True)
class Adoption:
    """Takes over running containers. Background work runs in `tasks`."""

    inventory: Inventory
    exit_handler: ExitHandler
    state: StateDirectory
    cgroups: Cgroups
    launcher: Launcher
    spawner: SpawnerClient
    persistent_volumes: PersistentVolumes
    clock: Clock
    tasks: asyncio.TaskGroup

    def adopt(self, discoveries: Iterable[RecoveredContainer]) -> None:
        """Adopt the previous daemon's containers. Call once, after the spawner is connected."""
        for discovery in discoveries:
            entry = Entry(
                self.persistent_volumes.with_mount_details(discovery.record),
                self.state.path(discovery.record.id),
                self.tasks,
            )
            self.inventory.adopt(entry)
            self._thaw_after_backup(entry)
            self._take_over(entry, discovery)
        for container_id in self.spawner.owned - {e.record.id for e in self.inventory if not e.cleaned.is_set()}:
            self.exit_handler.release(container_id)
        self._sweep_cgroups()

    def _thaw_after_backup(self, entry: Entry) -> None:
        """Thaw a container that the previous daemon had frozen for a backup."""
        if not entry.freeze_marker.exists():
            return
        try:
            with suppress(FileNotFoundError):  # the container has exited
                self.cgroups.freeze(entry.record.id, frozen=False)
            entry.freeze_marker.unlink()
        except OSError as error:
            log.error("failed to thaw a container after an interrupted backup", container=entry.record.id, error=error)

    def _take_over(self, entry: Entry, discovery: RecoveredContainer) -> None:
        if discovery.state is RecoveredState.SETTLED:
            if discovery.record.outcome is not None:
                entry.cleaned.set()
                entry.close()
            return
        if discovery.record.config.tty:
            entry.terminal_recovery = self.tasks.create_task(self._reclaim_terminal(entry))
        else:
            entry.open_output(self.clock)
        if discovery.state is RecoveredState.LOST:
            entry.close_output()
            outcome = ContainerOutcome(LOST_EXIT_CODE, self.clock.now(), error=discovery.reason)
            self.exit_handler.finish_without_cleanup(entry, outcome)
        elif discovery.state is RecoveredState.ENDED:
            self.exit_handler.on_exit(discovery.record.id, None)
        else:
            entry.pidfd = discovery.pidfd
            if self.cgroups.is_frozen(discovery.record.id):
                self.inventory.apply(entry, Paused(paused_by_user=True))  # a backup's freeze has been thawed
            self.exit_handler.follow_up(entry, Action.WATCH)

    async def _reclaim_terminal(self, entry: Entry) -> None:
        """Resume reading from the terminal that the spawner has held open."""
        try:
            terminal = await self.spawner.terminal(entry.record.id)
        except SwarmError as error:
            log.warning("failed to recover a container's terminal", container=entry.record.id, error=error)
            return
        if terminal is None:
            return
        if entry.record.outcome is not None:
            os.close(terminal)
            return
        entry.open_output(self.clock, terminal)

    def _sweep_cgroups(self) -> None:
        """Remove the cgroups of containers that are not running, left by an interrupted start or removal."""
        for name in self.cgroups.names():
            entry = self.inventory.find(name)
            if entry is None or not entry.record.is_alive:
                log.info("removing a left-over cgroup", container=name)
                try:
                    self.cgroups.kill(name)
                    self.cgroups.remove(name)
                except OSError as error:
                    # A process stuck in the kernel must not prevent the daemon from serving the other containers.
                    log.error("cannot remove a left-over cgroup", container=name, error=error)

    def on_spawner_lost(self) -> None:
        """The spawner died: watch its containers directly, and start a new spawner for future ones."""
        for entry in self.inventory:
            if entry.record.phase in (Phase.RUNNING, Phase.PAUSED):
                self.exit_handler.watch_orphan(entry)
            elif entry.held is not None:
                self.tasks.create_task(self._discard_held_locked(entry))
        self.tasks.create_task(self._reconnect())

    async def _discard_held_locked(self, entry: Entry) -> None:
        """The held child died with the spawner; a start will create a new one."""
        async with entry.lock:
            await self.launcher.discard_held(entry)

    async def _reconnect(self) -> None:
        try:
            await self.spawner.connect()
        except (SwarmError, OSError) as error:
            log.error(
                "failed to start the container monitor (spawner); retrying at the next container start", error=error
            )
