"""Node conditions: what is wrong on a node, with the remedy.

Agents report most of them in heartbeats; the leader adds those that only it can observe. They are stored in
`NodeStatus.conditions`.
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

from pyswarm.proto.model.strict import Struct

DAEMON_UNRESPONSIVE: Final = "DaemonUnresponsive"
DAEMON_DEGRADED: Final = "DaemonDegraded"
DNS_UNAVAILABLE: Final = "DNSUnavailable"
DISK_UNRESPONSIVE: Final = "DiskUnresponsive"
DISK_FULL: Final = "DiskFull"
DISK_LOW: Final = "DiskLow"
DISK_READ_ONLY: Final = "DiskReadOnly"
INODES_EXHAUSTED: Final = "InodesExhausted"
MEMORY_PRESSURE: Final = "MemoryPressure"
PID_PRESSURE: Final = "PIDPressure"
NETWORK_UNAVAILABLE: Final = "NetworkUnavailable"
CLOCK_SKEW: Final = "ClockSkew"
DUPLICATE_IDENTITY: Final = "DuplicateIdentity"
RESTART_REQUIRED: Final = "RestartRequired"
SECOND_WRITER: Final = "SecondWriter"


class Severity(IntEnum):
    """What a condition means for a new task. The scheduler uses only the eligible nodes with the lowest severity."""

    NONE = 0
    DEGRADED = 1
    """The task would probably start, but is better off elsewhere."""
    BROKEN = 2
    """The task would probably fail to start."""
    UNRESPONSIVE = 3
    """The task would hang instead of failing."""


_SEVERITIES: Final[Mapping[str, Severity]] = {
    DAEMON_UNRESPONSIVE: Severity.UNRESPONSIVE,
    DISK_UNRESPONSIVE: Severity.UNRESPONSIVE,
    DISK_FULL: Severity.BROKEN,
    DISK_READ_ONLY: Severity.BROKEN,
    INODES_EXHAUSTED: Severity.BROKEN,
    NETWORK_UNAVAILABLE: Severity.BROKEN,
    DNS_UNAVAILABLE: Severity.BROKEN,
    MEMORY_PRESSURE: Severity.DEGRADED,
    PID_PRESSURE: Severity.DEGRADED,
    CLOCK_SKEW: Severity.DEGRADED,
}
"""Other types, including those of newer agents, are shown but do not affect scheduling."""


class NodeCondition(Struct, frozen=True, omit_defaults=True, gc=False):
    """One problem of a node; a node has at most one of each `type`.

    `type` is a string rather than an enumeration, so that managers can store what a newer agent reports. `since` is
    when the leader first stored the condition, in seconds since the epoch.
    """

    type: str = ""
    message: str = ""
    remedy: str = ""
    since: float = 0.0

    @property
    def severity(self) -> Severity:
        return _SEVERITIES.get(self.type, Severity.NONE)

    @property
    def summary(self) -> str:
        return f"{self.type}: {self.message}"

    @property
    def with_remedy(self) -> str:
        return f"{self.summary.rstrip('.')}. {self.remedy}".rstrip()
