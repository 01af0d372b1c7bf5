"""Explain that a manager lacks a method or a field because it has not been upgraded."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, TypeVar

from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, PermissionDenied, Reason

T = TypeVar("T")


async def none_if_unknown(call: Awaitable[T]) -> T | None:
    """Return the response, or None if the manager does not know the method."""
    try:
        return await call
    except PermissionDenied as error:
        if error.reason != Reason.UNKNOWN_METHOD:
            raise
        return None


async def send_services(call: Callable[..., Awaitable[T]], request: Any, *, timeout: float) -> T:
    """Send a request that has `services`. An older manager gets them without `userns_mode: host`, which it implies."""
    try:
        return await call(request, timeout=timeout)
    except InvalidArgument as error:
        from pyswarm.common.specs.newer_fields import clear_userns_host

        is_older = error.reason == Reason.UNKNOWN_FIELD
        if not (is_older and sum(clear_userns_host(spec.task_template) for spec in request.services)):
            raise
    return await call(request, timeout=timeout)


@contextmanager
def requiring_upgraded_managers(message: str, *, alternative: str = "") -> Iterator[None]:
    """Turn a manager's "unknown method" error into FailedPrecondition. `alternative` suggests a workaround."""
    try:
        yield
    except PermissionDenied as error:
        if error.reason != Reason.UNKNOWN_METHOD:
            raise
        remedy = "Upgrade all managers (`pyswarm node ls` shows versions)"
        raise FailedPrecondition(
            message, remedy=f"{remedy}, or {alternative}." if alternative else f"{remedy}."
        ) from error


def explaining_unknown_stack_fields(stack: str) -> AbstractContextManager[None]:
    return explaining_unknown_fields(f"stack {stack}")


@contextmanager
def explaining_unknown_fields(subject: str) -> Iterator[None]:
    """Reword an older manager's refusal of a write, which names only the request's message type."""
    try:
        yield
    except InvalidArgument as error:
        if error.reason != Reason.UNKNOWN_FIELD:
            raise
        raise InvalidArgument(
            f"{subject} uses features that are not available until all managers are upgraded",
            remedy="Upgrade all managers (`pyswarm node ls` shows versions), then try again. Nothing was changed.",
            reason=error.reason,
        ) from error
