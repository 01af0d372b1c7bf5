"""How a pure planner of many objects skips one that it fails on (pure). leader/failures.py records the failure."""

from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from pyswarm.manager.store.kinds import Kind


class Isolate(Protocol):
    """Returns a context manager that suppresses an error. A block that fails must leave nothing in the plan."""

    def __call__(self, kind: Kind, id: str, /, *, step: str) -> AbstractContextManager[None]: ...


def no_isolation(_kind: Kind, _id: str, /, *, step: str) -> AbstractContextManager[None]:  # noqa: ARG001
    """Let errors pass, as a dry run must."""
    return nullcontext()
