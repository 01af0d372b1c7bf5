"""Whether a member participates in consensus and, if not, why: closed, failed, or permanently removed."""

from pyswarm.proto.errors import NodeRemoved, SwarmError, Unavailable


class Participation:
    def __init__(self, removed_by: str) -> None:
        """`removed_by` is the node id of the manager that reported this node's removal from the cluster, or ""."""
        self.removal: NodeRemoved | None = _removal(removed_by) if removed_by else None
        self.fault: BaseException | None = None
        self.is_closed = False
        self.is_down = bool(removed_by)
        """Whether it is closed, failed or removed. A member that is down sends and accepts nothing."""

    def close(self) -> None:
        self.is_closed = self.is_down = True

    def fail(self, error: BaseException) -> None:
        self.fault = error
        self.is_down = True

    def remove(self, by_node_id: str) -> None:
        self.removal = _removal(by_node_id)
        self.is_down = True

    def down_error(self) -> SwarmError:
        """Return the error for callers while this member is down."""
        if self.removal is not None:
            return self.removal
        if self.fault is None:
            return Unavailable("this manager is shutting down")
        if isinstance(self.fault, SwarmError):
            reason, remedy = self.fault.message, self.fault.remedy
        else:
            reason, remedy = str(self.fault), "See this manager's log."
        return Unavailable(f"consensus has failed on this manager: {reason}", remedy=remedy)


def _removal(by_node_id: str) -> NodeRemoved:
    return NodeRemoved(f"this manager was removed from the cluster, according to manager {by_node_id}")
