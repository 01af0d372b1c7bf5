"""Decide when a node's pool for cluster volumes is low on space, for the managers and for `doctor` (pure)."""

from typing import Final, NamedTuple

from pyswarm.common.values.units import format_bytes
from pyswarm.proto.v1.volume_jobs_pb2 import PoolReport

LOW_PERCENT: Final = 80


class PoolUsage(NamedTuple):
    """`capacity_bytes` is the size to which the pool can grow, and 0 if the node has no usable pool.

    `available_bytes` are neither used nor reserved by `required-bytes`.
    """

    capacity_bytes: int = 0
    used_bytes: int = 0
    available_bytes: int = 0

    @property
    def percent(self) -> int:
        return self.used_bytes * 100 // self.capacity_bytes if self.capacity_bytes else 0

    def shortage(self, low_percent: int = LOW_PERCENT) -> str:
        """Describe the shortage as the end of a sentence about the pool, or return "" if there is none."""
        if self.percent >= low_percent:
            return f"is {self.percent}% full, with {format_bytes(self.capacity_bytes - self.used_bytes)} left"
        if self.capacity_bytes and not self.available_bytes:
            return "no longer has the space that its volumes reserve with required-bytes"
        return ""


def pool_usage(report: PoolReport) -> PoolUsage:
    if report.error:
        return PoolUsage()
    return PoolUsage(report.capacity_bytes, report.used_bytes, report.available_bytes)
