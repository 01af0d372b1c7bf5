"""Where tasks have data: one record for each volume or host path and node.

See docs/contributing/design/data-locations.md.
"""

from enum import IntEnum

from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.states import FolderState
from pyswarm.proto.model.strict import Struct


class StorageKind(IntEnum):
    VOLUME = 0
    """A volume whose data is only on its node."""
    SHARED_VOLUME = 1
    """A plugin's or a file server's volume. Mounted by name only, it is empty on a node that never had it."""
    HOST_PATH = 2
    """A host path that replicas have written before it was a `FOLDER`. Only earlier releases add such records."""
    FOLDER = 3
    """A host path whose content the node checks before a task starts."""


class Storage(Struct, frozen=True, omit_defaults=True, gc=False):
    """A volume or host path, on whichever node. Only the folder of a stack's service has a `stack`.

    In its name, the service's name and the slot are filled in. Other placeholders stay.
    """

    name: str = ""
    kind: StorageKind = StorageKind.VOLUME
    stack: str = ""

    @property
    def key(self) -> str:
        return f"{self.kind:d}:{self.stack}:{self.name}"


class UseState(IntEnum):
    CURRENT = 0
    OUTLIVED = 1
    """The slot has stopped using this copy, and a service went on writing another."""
    LEFT = 2
    """The slot has continued on another node, without this copy."""
    UNCERTAIN = 3
    """An earlier format did not store which of the service's copies was written last."""


class Presence(IntEnum):
    """How a copy's record compares with its node's inventory, after the managers were restored from an older state."""

    UNSET = 0
    UNCONFIRMED = 1
    """The node has yet to report."""
    MISSING = 2
    ARRIVED = 3
    """The restored state lacked the copy. It was created later than the recorded ones, on a node of this cluster."""
    BROUGHT = 4
    """Likewise, but its machine had it before it joined under its present id."""
    LEFTOVER = 5
    """The restored state lacked the copy, but it is older than a recorded one."""

    @property
    def is_found(self) -> bool:
        return self >= Presence.ARRIVED


class DataUse(Struct, frozen=True, omit_defaults=True, gc=False):
    """How a slot, or one of its tasks, uses a copy. Without a `service_name`, a move or a restore has written it."""

    service_name: str = ""
    slot: int = 0
    service_id: str = ""
    task_id: str = ""
    """Set only in `DataLocation.tasks`."""
    state: UseState = UseState.CURRENT
    is_read_only: bool = False
    is_job: bool = False
    has_run: bool = False
    """Whether a task has got as far as running, so that the node is certain to have had the copy."""
    was_unmounted: bool = False
    """Whether an update has removed the mount since. A user may then delete the volume to start afresh."""
    replica_volume: ReplicaVolume | None = None
    """Set if the copy stands for an anonymous volume, so that a service of the same name gets the mount again."""
    awaits_deploy: bool = False
    """Whether a node has reported this use to restored managers that lack the service or its mount."""


class DataLocation(Struct, frozen=True, omit_defaults=True, gc=False, tag="location"):
    """One node's copy of a volume or host path. `node_name` names the node in case it is removed."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    storage: Storage = Storage()
    node_id: str = ""
    node_name: str = ""
    name_on_node: str = ""
    """The storage's name with the node's placeholders filled in."""
    tasks: tuple[DataUse, ...] = ()
    """The tasks that may use the copy now. A task is not sent to its node before it is listed here."""
    slots: tuple[DataUse, ...] = ()
    """The slots that have used the copy, in the order of their arrival."""
    folder_state: FolderState = FolderState.UNKNOWN
    is_created: bool = False
    """For a folder: what its tasks last found in it, and whether `up` has created it."""
    disk_id: str = ""
    """See `HostFolder`."""
    presence: Presence = Presence.UNSET

    @property
    def uses(self) -> tuple[DataUse, ...]:
        return (*self.slots, *self.tasks)

    @property
    def is_relocated(self) -> bool:
        """Whether a move or a restore has put the data here."""
        return any(not use.service_name for use in self.slots)


def location_id(storage: Storage, node_id: str) -> str:
    return f"{node_id}:{storage.key}"
