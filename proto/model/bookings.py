"""What a task takes over from its predecessor for the scheduler: its room, and the nodes to avoid."""

from pyswarm.proto.model.strict import Struct


class Booking(Struct, frozen=True, omit_defaults=True, gc=False):
    """The room on a node that a slot keeps between two of its tasks."""

    node_id: str = ""


class NodeFailure(Struct, frozen=True, omit_defaults=True, gc=False):
    """A recent failure of an earlier task of the slot on a node."""

    node_id: str = ""
