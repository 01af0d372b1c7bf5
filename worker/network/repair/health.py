"""Track the parts of the node's network whose repair fails, and turn that into a node condition (pure)."""

from collections.abc import Sequence

from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.conditions import NETWORK_UNAVAILABLE, NodeCondition
from pyswarm.proto.model.networks import NetworkTrouble

_DEFAULT_REMEDY = "The node retries every few seconds. The log of its worker has the details."


class RepairFailures:
    """The error of each part whose latest repair attempt failed."""

    def __init__(self) -> None:
        self._by_part: dict[str, NetworkTrouble] = {}

    def record(self, part: str, error: Exception) -> None:
        reason, remedy = (error.message, error.remedy) if isinstance(error, SwarmError) else (str(error), "")
        self._by_part[part] = NetworkTrouble(f"cannot restore {part}: {reason}", remedy)

    def clear(self, part: str) -> None:
        self._by_part.pop(part, None)

    def current(self) -> tuple[NetworkTrouble, ...]:
        return tuple(self._by_part.values())


def network_conditions(problems: Sequence[NetworkTrouble]) -> tuple[NodeCondition, ...]:
    """Return one NetworkUnavailable condition that names all `problems`, or none if there are none."""
    if not problems:
        return ()
    message = "; ".join(dict.fromkeys(problem.what for problem in problems))
    remedy = " ".join(dict.fromkeys(problem.remedy or _DEFAULT_REMEDY for problem in problems))
    return (NodeCondition(NETWORK_UNAVAILABLE, message, remedy),)
