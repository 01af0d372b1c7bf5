"""What DRBD reports about one resource (pure)."""

from enum import Enum

from msgspec import Struct


class Disk(Enum):
    DISKLESS = "Diskless"
    """Detached, or failed."""
    UNKNOWN = "DUnknown"
    """Of a peer that is not connected, or of a disk that is being attached."""
    INCONSISTENT = "Inconsistent"
    """New, or in the middle of a resynchronization."""
    OUTDATED = "Outdated"
    CONSISTENT = "Consistent"
    """After a restart: the peer may have later writes."""
    UP_TO_DATE = "UpToDate"


class Connection(Enum):
    STANDALONE = "StandAlone"
    CONNECTING = "Connecting"
    """Also while a connection is being made or torn down."""
    CONNECTED = "Connected"
    """Also during a resynchronization."""


class DrbdState(Struct, frozen=True):
    is_primary: bool = False
    disk: Disk = Disk.DISKLESS
    connection: Connection = Connection.STANDALONE
    is_peer_primary: bool = False
    peer_disk: Disk = Disk.UNKNOWN
    is_suspended: bool = False
    """The kernel holds all I/O, because the peer was lost."""
    size_bytes: int = 0
    out_of_sync_bytes: int = 0

    @property
    def is_consistent(self) -> bool:
        return self.disk in (Disk.UP_TO_DATE, Disk.CONSISTENT, Disk.OUTDATED)

    @property
    def is_in_sync(self) -> bool:
        return self.connection is Connection.CONNECTED and self.disk is self.peer_disk is Disk.UP_TO_DATE
