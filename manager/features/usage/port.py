"""The interface through which the leader's other loops, such as the autoscaler, read task usage."""

from collections.abc import Mapping
from typing import Protocol

from msgspec import Struct


class MeanUsage(Struct, frozen=True, gc=False):
    """A task's mean usage over the last 30 seconds, or since its first reading if that is more recent."""

    cpu_cores: float
    memory_bytes: int
    cpu_pressure: float | None = None
    """The share of time, from 0 to 1, in which a process waited for a CPU; None if the node cannot measure it."""
    latest_cpu_cores: float | None = None
    """The CPU usage in the newest sample alone."""


class UsageSource(Protocol):
    async def mean_usage(self, service_id: str) -> Mapping[str, MeanUsage]:
        """Return the usage of the service's running tasks by task id. A task without a recent sample is left out.

        Does no I/O; it only yields to the event loop between slices of a large service.
        """
