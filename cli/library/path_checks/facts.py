"""What a path check observes, and the Finding that it and the other checks of `doctor` produce (pure)."""

from typing import Literal, NamedTuple

from pyswarm.proto.v1.path_checks_pb2 import CheckPathsResponse

Level = Literal["ok", "note", "warning", "error"]


class Finding(NamedTuple):
    """`check` is a stable name for scripts. Errors break the node, warnings may, and notes are informational."""

    check: str
    level: Level
    message: str
    remedy: str = ""


class PathFacts(NamedTuple):
    """The leader's check of the ports between this node and others, and this machine's IPv4 addresses."""

    response: CheckPathsResponse
    local_addresses: frozenset[str]


class MovedManager(NamedTuple):
    """A manager that answers at `working`, and not at the address that it advertises. Both are HOST:PORT."""

    node_id: str
    advertised: str
    working: str
