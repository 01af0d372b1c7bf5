"""The result of removing unused objects of one kind."""

from collections.abc import Sequence
from typing import NamedTuple

from pyswarm.proto.errors import SwarmError


class Pruned(NamedTuple):
    """`removed` has a line for each thing that is gone. A failure does not stop the removal of the other objects."""

    removed: Sequence[str]
    freed_bytes: int
    failures: list[SwarmError]
