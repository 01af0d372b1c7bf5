"""What the managers remember about a service or a user that is gone. It never crosses the API."""

from pyswarm.proto.model.strict import Struct


class VolumeOwner(Struct, frozen=True, omit_defaults=True, gc=False, tag="owner"):
    """The stack that owns a volume, of any driver and on all nodes. `stack` is empty for a service outside any stack.

    Its id is the volume's name, with the placeholders that differ between tasks. `service_id` is a service of that
    stack that mounts the volume for writing, while there is one. `guests` are the names of services of other stacks
    that have mounted the volume while the owner did.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    stack: str = ""
    service_id: str = ""
    guests: tuple[str, ...] = ()


class RemovedUser(Struct, frozen=True, omit_defaults=True, gc=False, tag="removed_user"):
    """The name and keys of a removed user, for the audit records of later attempts. It has the user's id."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    key_ids: tuple[str, ...] = ()
