"""Change a running container: pause and unpause it, update its limits and its /etc files, record its health.

A pause is only a state of the cgroup, which outlives the daemon and the spawner. Limits are also written to disk.
"""

import asyncio

from pyswarm.agent_runtime.bundle.spec_inputs import limits_of
from pyswarm.agent_runtime.container.changes import HealthChecked, LimitsUpdated, Paused, Unpaused
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.lifecycle import Request, action_for
from pyswarm.agent_runtime.container.locks import ContainerLocks
from pyswarm.agent_runtime.container.mounts import etc_mounts
from pyswarm.agent_runtime.container.prepare import Preparer
from pyswarm.agent_runtime.container.record import Phase, copy_of
from pyswarm.agent_runtime.kernel.cgroups.usage import read_usage
from pyswarm.proto.errors import FailedPrecondition, Internal, InvalidArgument
from pyswarm.proto.model.resources import PIDS_MAX
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

HEALTH_STATUSES = ("starting", "healthy", "unhealthy")


class ContainerUpdater:
    def __init__(self, inventory: Inventory, locks: ContainerLocks, preparer: Preparer) -> None:
        self._inventory = inventory
        self._locks = locks
        self._preparer = preparer
        self._cgroups = preparer.cgroups
        self._state = preparer.state

    async def pause(self, container_id: str) -> pb.Container:
        """Freeze every process of a running container, and return once all are frozen."""

        async def pause(entry: Entry) -> None:
            action_for(entry.record, Request.PAUSE)
            await self.set_frozen(entry, frozen=True, by_user=True)

        return await self._locks.run_locked(container_id, pause)

    async def unpause(self, container_id: str) -> pb.Container:

        async def unpause(entry: Entry) -> None:
            action_for(entry.record, Request.UNPAUSE)
            await self.set_frozen(entry, frozen=False)

        return await self._locks.run_locked(container_id, unpause)

    async def set_frozen(self, entry: Entry, *, frozen: bool, by_user: bool = False) -> None:
        """Pause or unpause a container whose lock the caller holds."""
        name = entry.record.id
        try:
            await asyncio.to_thread(self._cgroups.freeze, name, frozen=frozen)
        except FileNotFoundError:
            raise FailedPrecondition(f"container {name} is not running", remedy="It has just exited.") from None
        except TimeoutError as error:
            await asyncio.to_thread(self._cgroups.freeze, name, frozen=not frozen)
            raise Internal(
                f"container {name} cannot be paused: {error}",
                remedy="One of its processes is stuck in the kernel, for example in file I/O; try again later.",
            ) from error
        self._inventory.apply(entry, Paused(paused_by_user=by_user) if frozen else Unpaused())
        if entry.record.phase is (Phase.PAUSED if frozen else Phase.RUNNING):
            self._inventory.events.emit("pause" if frozen else "unpause", entry.record)

    async def update(self, request: pb.UpdateContainerRequest) -> pb.Container:
        """Update the given limits. A container that has not started yet will start with them."""

        async def update(entry: Entry) -> None:
            action_for(entry.record, Request.LIMIT)
            config = entry.record.current_config
            limits, tuning = _updated_limits(config.limits, request), None
            if request.HasField("tuning") or config.HasField("tuning"):
                tuning = self._preparer.privileges.updated_tuning(config.tuning, request.tuning, limits)
            await self._update(entry, limits, tuning)

        return await self._locks.run_locked(request.id, update)

    async def update_network(self, request: pb.UpdateContainerNetworkRequest) -> pb.Container:
        """Update /etc/hosts and /etc/resolv.conf of a running container, without changing its config."""

        async def update(entry: Entry) -> None:
            if not entry.record.is_alive:
                return
            config = copy_of(entry.record.config)
            config.dns_servers[:], config.extra_hosts[:] = request.dns_servers, request.extra_hosts
            config.machines_resolver = request.machines_resolver
            try:
                await asyncio.to_thread(etc_mounts.update, entry.directory, config, self._preparer.host)
            except OSError as error:
                raise FailedPrecondition(
                    f"failed to update /etc/hosts and /etc/resolv.conf of container {request.id}: {error.strerror}",
                    remedy="Free disk space if the disk is full, and restart the container.",
                ) from error

        return await self._locks.run_locked(request.id, update)

    def report_health(self, container_id: str, health: pb.ContainerHealth) -> pb.Container:
        """Record a running container's health check result, and emit an event on a status change. Raises NotFound."""
        if health.status not in HEALTH_STATUSES:
            raise InvalidArgument(
                f"invalid health status {health.status!r}", remedy=f"Use one of: {', '.join(HEALTH_STATUSES)}."
            )
        entry = self._inventory.entry(container_id)
        action_for(entry.record, Request.CHECK)
        previous = entry.record.health
        if previous != health:
            self._inventory.apply(entry, HealthChecked(health))
            if health.status != "starting" and (previous is None or previous.status != health.status):
                self._inventory.events.emit(f"health_status: {health.status}", entry.record)
        return entry.record.to_message()

    async def _update(self, entry: Entry, limits: types.Resources, tuning: types.Tuning | None) -> None:
        name, old, new = entry.record.id, limits_of(entry.record.current_config.limits), limits_of(limits)
        if entry.record.is_alive or entry.held is not None:
            usage = await asyncio.to_thread(read_usage, self._cgroups, name)
            if new.memory_bytes and usage.memory - usage.memory_inactive > new.memory_bytes:
                raise FailedPrecondition(
                    f"container {name} uses {usage.memory - usage.memory_inactive} bytes of memory, "
                    f"more than the new limit of {new.memory_bytes}",
                    remedy="Raise the limit, or stop it first: the kernel would kill it.",
                )
            try:
                await asyncio.to_thread(self._cgroups.update, name, old, new)
            except OSError as error:
                raise FailedPrecondition(
                    f"the kernel rejected the new limits of container {name}: {error.strerror}",
                    remedy="Raise the limit, or stop it first.",
                ) from error
            if tuning is not None:
                try:
                    await asyncio.to_thread(self._preparer.privileges.tune, name, tuning)
                except FailedPrecondition:
                    await asyncio.to_thread(self._cgroups.update, name, new, old)
                    await asyncio.to_thread(self._preparer.privileges.tune, name, entry.record.current_config.tuning)
                    raise
        self._state.write_limits(name, limits, tuning)
        self._inventory.apply(entry, LimitsUpdated(limits, tuning))
        self._inventory.events.emit("update", entry.record)


def _updated_limits(current: types.Resources, request: pb.UpdateContainerRequest) -> types.Resources:
    limits = copy_of(current)
    for field in ("nano_cpus", "memory_bytes", "pids", "swap_bytes"):
        if request.HasField(field):
            setattr(limits, field, getattr(request, field))
    if request.HasField("pids") and not request.pids:
        limits.pids = PIDS_MAX  # removing the limit means unlimited, not the default limit
    if limits.swap_bytes < -1:
        raise InvalidArgument(
            "Minimum memoryswap limit should be larger than memory limit, see usage", remedy="Give -1 for no limit."
        )
    return limits
