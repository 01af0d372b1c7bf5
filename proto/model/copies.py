"""A stack that runs on a copy of another stack's data. manager/core/copies decides about it."""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct


class Allow(StrEnum):
    """The exceptions to a copy's isolation: the values of `up --allow`."""

    OUTBOUND = "outbound"
    EXTERNAL_NETWORKS = "external-networks"
    HOST = "host"
    SHARED_STORAGE = "shared-storage"
    EMPTY_STORAGE = "empty-storage"
    SCHEDULES = "schedules"
    BACKUPS = "backups"


class FillState(StrEnum):
    FILLING = "filling"
    """The nodes copy the data. The stack's release waits."""
    READY = "ready"
    FAILED = "failed"


class CopyRequest(Struct, frozen=True, omit_defaults=True, gc=False):
    """The message in control.proto describes the fields."""

    source: str = ""
    allowed: tuple[str, ...] = ()
    is_rehearsal: bool = False


class StackCopy(Struct, frozen=True, omit_defaults=True, gc=False, tag="copy"):
    """Its id is the name of the stack. It lasts as long as the copied data, so also from a `down` to the next `up`."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    source: str = ""
    allowed: tuple[str, ...] = ()
    state: str = FillState.FILLING.value
    volumes: Mapping[str, str] = {}
    """The names of the copy's volumes, by those of the source's."""
    operation_ids: tuple[str, ...] = ()
    """While the nodes copy them."""
    filled_at: float = 0.0
    failure: str = ""
    expires_at: float = 0.0
    """Set for a rehearsal, which the leader removes at this time at the latest."""
    node_ids: tuple[str, ...] = ()
    """The nodes that have had a rehearsal's tasks, and may have kept some of their files."""

    @property
    def is_rehearsal(self) -> bool:
        return bool(self.expires_at)


def rehearsal_name(stack: str) -> str:
    return f"{stack}-rehearsal"
