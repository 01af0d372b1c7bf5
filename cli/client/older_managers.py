"""Explain that a manager lacks a method because it has not been upgraded."""

from collections.abc import Iterator
from contextlib import contextmanager

from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, Reason


@contextmanager
def requiring_upgraded_managers(message: str, *, alternative: str = "") -> Iterator[None]:
    """Turn a manager's refusal of an unknown method into FailedPrecondition. `alternative` works without upgrading."""
    try:
        yield
    except PermissionDenied as error:
        if error.reason != Reason.UNKNOWN_METHOD:
            raise
        remedy = "Upgrade all managers (`pyswarm node ls` shows versions)"
        raise FailedPrecondition(
            message, remedy=f"{remedy}, or {alternative}." if alternative else f"{remedy}."
        ) from error
