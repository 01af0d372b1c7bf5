"""Confine the builds that clients run through the relay, so that a build cannot starve the services on its node.

A node runs one such build at a time, and one of its RUN steps at a time, so a step's limits bound the whole build. Each
step is an ordinary container below the common parent cgroup. Its weights therefore compete with each service's, and it
is the first to be killed when all containers together reach their cap.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from pyswarm.agent_runtime.builder.session import BuildSession
from pyswarm.agent_runtime.kernel.cgroups.limits import DEFAULT_PIDS
from pyswarm.common.node.capacity import allocatable, cap_to_enclosing_cgroup, machine_capacity
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.values.human import binary_size
from pyswarm.proto.errors import PermissionDenied, ResourceExhausted
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

OOM_SCORE_ADJ: Final = 1000
IO_WEIGHT: Final = 10
"""The lowest that Docker's `--blkio-weight` takes."""
CPU_SHARES: Final = 64
"""A container has 1024 by default."""
WAITING_BUILDS_MAX: Final = 32
WAIT_SECONDS_MAX: Final = 3600.0

_MEMORY_FLOOR_BYTES: Final = 512 << 20


def memory_limit(settings: NodeSettings) -> int:
    """Return this node's memory limit for a relayed build, or 0 for none."""
    if settings.builds_memory is not None:
        return settings.builds_memory
    return default_memory_limit(allocatable(cap_to_enclosing_cgroup(machine_capacity()), settings).memory_bytes)


def default_memory_limit(allocatable_bytes: int) -> int:
    """Half of what containers may use. Package managers fail with much less than 512 MiB, so small nodes give more."""
    return min(allocatable_bytes, max(allocatable_bytes // 2, _MEMORY_FLOOR_BYTES))


def confined(request: pb.BuildRequest, node_memory_bytes: int) -> pb.BuildRequest:
    """Return the request with the node's limits, which the client can only lower (pure). Raises PermissionDenied."""
    if request.network == "host" or request.allows_host_network:
        raise PermissionDenied(
            "a build through the cluster's API cannot use the node's host network",
            remedy="Build without the host network, or run `pyswarm build` on the node itself.",
        )
    limits, result = request.limits, pb.BuildRequest()
    result.CopyFrom(request)
    result.limits.CopyFrom(  # without `swap_bytes`, a memory limit disables swap
        types.Resources(
            nano_cpus=limits.nano_cpus,
            memory_bytes=_lower(limits.memory_bytes, node_memory_bytes),
            pids=_lower(limits.pids, DEFAULT_PIDS),
        )
    )
    result.tuning.CopyFrom(types.Tuning(cpu_shares=CPU_SHARES))
    return result


def _lower(requested: int, limit: int) -> int:
    return min((value for value in (requested, limit) if value > 0), default=0)


def out_of_memory_remedy(limit_bytes: int, node_memory_bytes: int) -> str:
    """Explain an OOM kill in a step whose limit was `limit_bytes` (pure)."""
    if not limit_bytes:
        return "The node ran out of memory, and the build was killed to protect its services. Make the step use less."
    setting = (
        "raise `memory` under [builds] in the node's config.toml and restart pyswarm there"
        if limit_bytes == node_memory_bytes
        else "raise the build's own limit (`x-memory` under `build`, or --memory)"
    )
    return (
        f"The step ran out of memory: a build may use {binary_size(limit_bytes)}, or less if the node's services "
        f"need it. Make the step use less, for example with fewer parallel jobs, or {setting}."
    )


class RelayedBuilds:
    """Admits one relayed build at a time, in order of arrival."""

    def __init__(self, memory_bytes: int) -> None:
        self.memory_bytes = memory_bytes
        self._lock = asyncio.Lock()
        self._waiting = 0

    @asynccontextmanager
    async def turn(self, session: BuildSession) -> AsyncIterator[None]:
        """Raises ResourceExhausted."""
        if not self._lock.locked() and not self._waiting:
            async with self._lock:
                yield
            return
        if self._waiting >= WAITING_BUILDS_MAX:
            raise ResourceExhausted(
                f"{self._waiting} builds are already waiting on this node", remedy="Try again later."
            )
        has_lock = False
        try:
            self._waiting += 1
            try:
                async with session.step("[internal] waiting for another build on this node"):
                    has_lock = await self._acquire()
            finally:
                self._waiting -= 1
            yield
        finally:
            if has_lock:
                self._lock.release()

    async def _acquire(self) -> bool:
        try:
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                return await self._lock.acquire()
        except TimeoutError:
            raise ResourceExhausted(
                "other builds have kept this node busy for an hour",
                remedy="Try again later. An admin can see the running step with `pyswarm ps` on the node.",
            ) from None
