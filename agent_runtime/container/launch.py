"""Launch a container's main process: prepare and hold it at creation, then start it; or do both in one cold start.

A created container is *held*: its process is fully set up (namespaces, mounts, cgroup, privileges, seccomp) and waits
just before execve on a start barrier (a pipe), which `start` releases. The held process is not
recorded on disk, and exits if the spawner or the daemon that created it exits. In that case, or if the container could
not be held, `start` does all the work and reports any errors.

A restartable container is never held: it may wait for months, and its network is unknown until it starts. Nor is a
container whose volumes are set up at its start (`mounts/volume_setup.py`). `containers.py` updates the record after a
start.
"""

import asyncio
import os
from contextlib import closing
from functools import partial

from pyswarm.agent_runtime.bundle.compiler.drop_privileges import ProgramSteps, explain_failure
from pyswarm.agent_runtime.container.entry import Entry, HeldProcess
from pyswarm.agent_runtime.container.mounts.volume_setup import needs_setup_at_start
from pyswarm.agent_runtime.container.prepare import PreparedContainer, Preparer, can_be_held
from pyswarm.agent_runtime.container.spawner.client import SpawnerClient, Started, StartFailed
from pyswarm.agent_runtime.kernel.calls import close_all
from pyswarm.agent_runtime.kernel.process import open_pidfd
from pyswarm.agent_runtime.volume.mounted import MountedVolumes
from pyswarm.agent_runtime.volume.origin import has_cluster_driver
from pyswarm.common.clock import Clock
from pyswarm.common.concurrency.dedicated_thread import run_in_dedicated_thread
from pyswarm.common.log import get_logger
from pyswarm.common.rules.tasks.node_faults import node_condition_of
from pyswarm.proto.errors import SwarmError

log = get_logger(__name__)

START_SECONDS = 60.0
"""Timeout from clone to execve."""


class CannotStart(Exception):
    """A container failed to start. Carries the reason, a remedy if known, and the exit code a shell would give."""

    def __init__(self, reason: str, exit_code: int, cause: BaseException) -> None:
        super().__init__(reason)
        self.reason = reason
        self.exit_code = exit_code
        self.remedy = cause.remedy if isinstance(cause, SwarmError) else None
        self.node_condition = _node_condition_of(cause)
        if self.node_condition and not self.remedy:
            self.remedy = "This is a problem with the node, not the container: run `pyswarm doctor` on it."


class Launcher:
    """Starts containers' main processes. Call its methods with the container's lock held."""

    def __init__(self, preparer: Preparer, volumes: MountedVolumes, spawner: SpawnerClient, clock: Clock) -> None:
        self._preparer = preparer
        self._volumes = volumes
        self._spawner = spawner
        self._clock = clock
        self._overlays: dict[str, list[int]] = {}
        """References to the overlays of containers with `keeps_files`. Dropping the last one syncs the whole file
        system. If the container's exit did that, its stop, and so every update, would wait for the disk.
        """

    async def hold(self, entry: Entry) -> None:
        """Prepare a container up to its execve. Errors are only logged here; the start retries and reports them."""
        # Mount file systems only at the start, since a created container may never be started.
        config = entry.record.config
        if (
            self._volumes.volumes_to_mount(config.mounts)
            or any(map(has_cluster_driver, config.mounts))
            or not can_be_held(config)
            or needs_setup_at_start(config)
        ):
            return
        container_id = entry.record.id
        try:
            await self._spawner.connect()
            prepared = await self._prepare(entry, held=True)
        except (SwarmError, OSError) as error:
            log.info("failed to prepare a container before its start", container=container_id, error=error)
            return
        terminal = None if prepared.terminal is None else os.dup(prepared.terminal)
        held = HeldProcess(ProgramSteps.after_wait(prepared.program), prepared.spec.process.args[0], terminal)
        try:
            held.barrier = await self._spawner.hold(
                container_id,
                prepared.descriptors,
                into_cgroup=prepared.into_cgroup,
                terminal=terminal is not None,
                on_sent=prepared.close,
                seconds=START_SECONDS,
            )
            if terminal is None and not entry.has_remote_log:
                entry.open_output(self._clock)
            # Do everything possible now, because the caller of `start` waits for whatever is left.
            held.pidfd = open_pidfd(held.barrier.process)
            entry.held = held
        except (StartFailed, SwarmError, TimeoutError, OSError) as error:
            log.info("failed to prepare a container before its start", container=container_id, error=error)
            entry.abandon_output()
            await self._drop(container_id)
        finally:
            if entry.held is not held:
                held.close()
            prepared.close()

    async def start(self, entry: Entry) -> Started:
        """Start a created container, and return once its program has been executed. Raises CannotStart."""
        if entry.has_remote_log:
            await self._connect_log(entry)
        started = None if entry.held is None else await self._start_held(entry, entry.held)
        return started or await self._cold_start(entry)

    async def discard_held(self, entry: Entry) -> None:
        """Terminate a held container's child; does nothing if the container is not held."""
        if entry.held is not None:
            entry.held.close()
            entry.held = None
            entry.abandon_output()
            await self._drop(entry.record.id)

    async def discard_cgroup(self, container_id: str) -> None:
        """Kill the remaining processes and remove the cgroup. If one is stuck, the next daemon removes the cgroup."""
        try:
            # The exit of PID 1 kills all other processes, so the cgroup is nearly always empty.
            if not self._preparer.cgroups.try_remove(container_id):
                await asyncio.to_thread(self._discard_cgroup, container_id)
        except OSError as error:
            log.error("cannot remove the cgroup of a container", container=container_id, error=error)
        await self._volumes.release(container_id)
        if overlays := self._overlays.pop(container_id, None):
            await run_in_dedicated_thread(partial(close_all, overlays), name="unmount")

    def _discard_cgroup(self, container_id: str) -> None:
        self._preparer.cgroups.kill(container_id)
        self._preparer.cgroups.remove(container_id)

    async def _drop(self, container_id: str) -> None:
        try:
            await self._spawner.drop(container_id)
        except SwarmError as error:
            log.info(
                "the container monitor (spawner) has died, along with a container that was waiting to start",
                container=container_id,
                error=error,
            )
        await self.discard_cgroup(container_id)

    async def _connect_log(self, entry: Entry) -> None:
        try:
            async with asyncio.timeout(START_SECONDS):
                await entry.connect_log()
        except (OSError, TimeoutError) as error:
            await self.discard_held(entry)
            raise CannotStart(
                f"failed to initialize logging driver: {_connect_error_text(error)}", 128, error
            ) from error

    async def _start_held(self, entry: Entry, held: HeldProcess) -> Started | None:
        """Start a held container; return None if its child has died."""
        assert held.barrier is not None, "a held process has a start barrier"
        container_id, entry.held = entry.record.id, None
        started_at = self._clock.now()
        with closing(held.barrier):
            try:
                # Start reading before the container writes: data that waits in two pipes loses its relative order.
                if not entry.reads_output:
                    entry.open_output(self._clock, held.terminal)
                # Record the process before it can exit, so that the next daemon knows about it.
                self._preparer.state.publish_process(container_id)
                held.barrier.open()
            except OSError as error:
                log.info("a created container exited before it was started", container=container_id, error=error)
                held.close_pidfd()
                entry.abandon_output()
                await self._drop(container_id)
                return None
            try:
                # Overlaps with the child's execve.
                self._preparer.state.rewrite_process(container_id, {**held.barrier.record, "started_at": started_at})
            except OSError as error:
                log.error("failed to write the container's start time", container=container_id, error=error)
            try:
                await held.barrier.wait_for_exec(seconds=START_SECONDS)
            except (StartFailed, TimeoutError) as error:
                held.close_pidfd()
                await self.discard_cgroup(container_id)
                raise _cannot_start(held.steps, held.name, error) from error
        entry.pidfd = held.pidfd
        return Started(held.barrier.process, started_at)

    async def _prepare(self, entry: Entry, *, held: bool) -> PreparedContainer:
        spec, entry.spec = entry.spec, None
        record = entry.record
        self._preparer.check_volumes(record.config)
        await self._preparer.pool_mounts.link(record.config)
        await self._volumes.hold(record.id, record.config.mounts)
        stdin = None
        try:
            stdin = entry.attached_clients.open_input() if record.closes_stdin else None
            prepare = partial(self._preparer.prepare, record, spec, held=held, stdin=stdin)
            if layer := self._preparer.state.limited_layer(record):
                prepare = partial(layer.with_room, prepare)
            if record.config.fs_group:
                # Applying fs_group to a large volume takes minutes, and must not block other starts or execs.
                prepared = await run_in_dedicated_thread(prepare, name="fs-group")
            else:
                prepared = await asyncio.to_thread(prepare)
            entry.prepared_apparmor_profile = prepared.spec.process.apparmor_profile
            if record.config.keeps_files:
                self._overlays.setdefault(record.id, []).extend(map(os.dup, prepared.overlays))
            return prepared
        except BaseException:
            await self._volumes.release(record.id)
            raise
        finally:
            if stdin is not None:
                os.close(stdin)

    async def _cold_start(self, entry: Entry) -> Started:
        container_id = entry.record.id
        try:
            await self._spawner.connect()
        except (SwarmError, OSError) as error:
            raise CannotStart(f"cannot start the container: {error}", 128, error) from error
        pauses = can_be_held(entry.record.config)
        try:
            prepared = await self._prepare(entry, held=pauses)
        except (SwarmError, OSError) as error:
            reason = error.message if isinstance(error, SwarmError) else f"cannot prepare the container: {error}"
            raise CannotStart(reason, 128, error) from error
        try:
            terminal = None if prepared.terminal is None else os.dup(prepared.terminal)
            entry.open_output(self._clock, terminal)
            entry.apply_terminal_size()
            return await self._spawner.start(
                container_id,
                prepared.descriptors,
                into_cgroup=prepared.into_cgroup,
                terminal=terminal is not None,
                on_sent=prepared.close,
                seconds=START_SECONDS,
                joins_pid_namespace=prepared.joins_pid_namespace,
                pauses=pauses,
            )
        except (StartFailed, SwarmError, TimeoutError, OSError) as error:
            await self.discard_cgroup(container_id)
            raise _cannot_start(ProgramSteps.of(prepared.program), prepared.spec.process.args[0], error) from error
        finally:
            prepared.close()


def _node_condition_of(cause: BaseException) -> str:
    if isinstance(cause, StartFailed):
        # The steps after the clone run under the container's own limits and on its own mounts.
        return node_condition_of(OSError(cause.errno, "clone")) if cause.index < 0 else ""
    return node_condition_of(cause)


def _connect_error_text(error: OSError | TimeoutError) -> str:
    return (error.strerror or str(error)) if isinstance(error, OSError) and error.args else "timed out"


def _cannot_start(steps: ProgramSteps, name: str, error: BaseException) -> CannotStart:
    """Return why a container did not start, and an exit code for it."""
    if isinstance(error, StartFailed):
        if error.index >= 0:
            return CannotStart(*explain_failure(steps, name, error.index, error.errno), error)
        return CannotStart(f"cannot create the container's process: {os.strerror(error.errno)}", 128, error)
    if isinstance(error, TimeoutError):
        return CannotStart(f"the container did not start within {START_SECONDS:.0f} s", 128, error)
    return CannotStart(f"cannot start the container: {error}", 128, error)
