"""What a task takes over from its predecessor for the scheduler: its room, and the nodes to avoid."""

from collections.abc import Mapping

from pyswarm.proto.model.strict import Struct


class Booking(Struct, frozen=True, omit_defaults=True, gc=False):
    """The room on a node that a slot keeps for its next task.

    The keys of `amounts` are "cpus" (in billionths), "memory" (in bytes), "pids", "generic KIND" and "port 80/tcp".
    """

    node_id: str = ""
    amounts: Mapping[str, int] = {}


class NodeFailure(Struct, frozen=True, omit_defaults=True, gc=False):
    """A recent failure on a node of an earlier task of the same slot and version."""

    node_id: str = ""
    failed_at: float = 0.0
    is_failed_start: bool = False
    """Whether the program never ran, and the slot has not run on that node since."""
    is_node_fault: bool = False
