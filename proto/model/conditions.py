"""Node conditions: what is wrong on a node, with the remedy.

Agents report most of them in heartbeats; the leader adds those that only it can observe. They are stored in
`NodeStatus.conditions`.
"""

from typing import Final

from pyswarm.proto.model.strict import Struct

DAEMON_UNRESPONSIVE: Final = "DaemonUnresponsive"
DISK_FULL: Final = "DiskFull"
DISK_READ_ONLY: Final = "DiskReadOnly"
INODES_EXHAUSTED: Final = "InodesExhausted"
MEMORY_PRESSURE: Final = "MemoryPressure"
PID_PRESSURE: Final = "PIDPressure"
NETWORK_UNAVAILABLE: Final = "NetworkUnavailable"
CLOCK_SKEW: Final = "ClockSkew"
DUPLICATE_IDENTITY: Final = "DuplicateIdentity"


class NodeCondition(Struct, frozen=True, omit_defaults=True, gc=False):
    """One problem of a node; a node has at most one of each `type`.

    `type` is a string rather than an enumeration, so that managers can store what a newer agent reports. `since` is
    when the leader first stored the condition, in seconds since the epoch.
    """

    type: str = ""
    message: str = ""
    remedy: str = ""
    since: float = 0.0
