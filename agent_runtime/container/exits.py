"""Handle container exits: save the last output and the exit status, wake waiters, clean up.

An exit is handled as soon as it is known, without taking the container's lock. The spawner reports it, or the kernel
does for a container that has outlived its spawner.
"""

import asyncio
import os
from dataclasses import dataclass

from pyswarm.agent_runtime.container.changes import Ended, HasExited, OomKilled
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.launch import Launcher
from pyswarm.agent_runtime.container.lifecycle import Action
from pyswarm.agent_runtime.container.mounts.limited_layer import LimitedLayer
from pyswarm.agent_runtime.container.oom_watch import OomWatch
from pyswarm.agent_runtime.container.record import LOST_EXIT_CODE, ContainerOutcome, Exited, ExitRecord
from pyswarm.agent_runtime.container.spawner.client import SpawnerClient
from pyswarm.agent_runtime.container.spawner.exit_watch import ExitWatch
from pyswarm.agent_runtime.container.state_directory import StateDirectory
from pyswarm.agent_runtime.kernel.cgroups.manager import Cgroups
from pyswarm.agent_runtime.kernel.process import exit_code
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError

log = get_logger(__name__)


@dataclass(frozen=True, kw_only=True)
class ExitHandler:
    """Finalizes containers that have exited. Background work runs in `tasks`."""

    inventory: Inventory
    state: StateDirectory
    cgroups: Cgroups
    launcher: Launcher
    spawner: SpawnerClient
    exits: ExitWatch
    ooms: OomWatch
    clock: Clock
    tasks: asyncio.TaskGroup

    def on_exit(self, container_id: str, ended: ExitRecord | None) -> None:
        """The spawner reports a container's exit. It has written the exit record to disk, and usually sends it too."""
        self._on_exit(container_id, Exited(ended))

    def _on_exit(self, container_id: str, exited: Exited) -> None:
        entry = self.inventory.find(container_id)
        if entry is None or _is_from_failed_start(entry):
            self.release(container_id)
        else:
            self.follow_up(entry, self.inventory.apply(entry, HasExited(exited)))

    def follow_up(self, entry: Entry, action: Action) -> None:
        """Carry out the state machine's action after a container has started or exited."""
        if action is Action.SETTLE:
            self.tasks.create_task(self._finalize(entry))
        elif action is Action.WATCH:
            self.ooms.watch(entry.record.id, reported=entry.record.oom_kills)
            if entry.record.id not in self.spawner.owned:
                self.watch_orphan(entry)
        elif action is Action.RELEASE:
            self.release(entry.record.id)

    def watch_orphan(self, entry: Entry) -> None:
        """Watch for the exit of a container whose spawner is gone."""
        container_id = entry.record.id
        if entry.pidfd is None or self.state.exit_record(container_id) is not None:
            self._on_exit(container_id, Exited())
            return
        log.info("watching a container without its spawner", container=container_id, pid=entry.record.process)
        self.exits.watch(entry.pidfd, lambda status: self._on_exit(container_id, Exited(status=status)))

    def release(self, container_id: str) -> None:
        """Tell the spawner to release a container's resources, without waiting for it to do so."""
        self.tasks.create_task(self._release(container_id))

    async def _release(self, container_id: str) -> None:
        try:
            await self.spawner.release(container_id)
        except SwarmError as error:
            log.info(
                "failed to release the container: the container monitor (spawner) has died",
                container=container_id,
                error=error,
            )

    async def _finalize(self, entry: Entry) -> None:
        """Save an exited container's last output, exit code and OOM kills, then remove its cgroup."""
        container_id, exited = entry.record.id, entry.record.exited
        assert exited is not None, container_id
        record = exited.record or self.state.exit_record(container_id)
        status = exited.status if record is None else record.status
        await entry.drain_output()
        entry.close_output()
        self.ooms.forget(container_id)
        if (kills := self.cgroups.oom_kills(container_id)) > entry.record.oom_kills:
            self.on_oom_kill(container_id, kills)
        layer = self.state.limited_layer(entry.record)
        outcome = ContainerOutcome(
            layer_full=layer is not None and await asyncio.to_thread(_close_layer, container_id, layer),
            exit_code=LOST_EXIT_CODE if status is None else exit_code(status),
            finished_at=record.finished_at if record else self.clock.now(),
            oom_killed=entry.record.oom_kills > 0,
            error=_exit_error(status, record) or entry.stop_reason,
        )
        self._end(entry, outcome)
        await self.launcher.discard_cgroup(container_id)
        await self._release(container_id)
        entry.cleaned.set()

    def finish_without_cleanup(self, entry: Entry, outcome: ContainerOutcome) -> None:
        """Record the end of a container that never ran, or that has nothing left to clean up."""
        self._end(entry, outcome)
        entry.cleaned.set()

    def _end(self, entry: Entry, outcome: ContainerOutcome) -> None:
        try:
            self.state.write_outcome(entry.record.id, outcome)
        except OSError as error:
            # The container still counts as stopped; a restarted daemon learns that from the exit record.
            log.error("failed to write the container's exit status", container=entry.record.id, error=error)
        if self.inventory.apply(entry, Ended(outcome)) is Action.CLOSE:
            entry.close()

    def on_oom_kill(self, container_id: str, kills: int) -> None:
        """Handle an OOM kill in a container. `kills` is the total so far."""
        entry = self.inventory.entry(container_id)
        try:
            self.state.write_oom_kills(container_id, kills)
        except OSError as error:
            # The next daemon will report it again.
            log.error("failed to record an OOM kill", container=container_id, error=error)
        self.inventory.apply(entry, OomKilled(kills))


def _close_layer(container_id: str, layer: LimitedLayer) -> bool:
    """Return whether an exited container has left its layer full, and make room for mounting it again."""
    is_full = False
    try:
        if is_full := layer.usage().is_full:
            log.warning("a container has exited with its writable layer at its limit", container=container_id)
        layer.release_spare()
    except OSError as error:
        log.error("an exited container's writable layer is unusable", container=container_id, error=error)
    return is_full


def _is_from_failed_start(entry: Entry) -> bool:
    """Whether an exited process belongs to an abandoned start, so that its container may be started again."""
    return entry.record.config.restartable and entry.record.process is None and not entry.is_starting


def _exit_error(status: int | None, record: ExitRecord | None) -> str:
    if record is not None and record.failure is not None:
        return f"it could not be started: {os.strerror(record.failure[1])}"
    if status is None:
        return "its exit status was lost: the container monitor (spawner) died, and this kernel cannot report it"
    return ""
