"""Optimistic concurrency for updates of services, nodes and users, which the managers also write to."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from pyswarm.cli.records import ServiceRow
from pyswarm.proto.errors import OutOfSequence
from pyswarm.proto.model.objects import Node, Service

if TYPE_CHECKING:
    from pyswarm.proto.model.users import User

Changed = TypeVar("Changed", Service, ServiceRow, Node, "User")
T = TypeVar("T")

ATTEMPTS = 5


async def update_with_retry(
    read: Callable[[], Awaitable[Changed]], write: Callable[[Changed], Awaitable[T]], *, current: Changed | None = None
) -> T:
    """Read, modify and write; retry on a version conflict if the spec has not changed.

    The managers write to a service whenever a rolling update starts or ends. Without the retry, scripts that change a
    service twice would fail. Raises OutOfSequence if another client has changed the spec, so that its change is not
    silently overwritten. `current` replaces the first read.
    """
    current = current or await read()
    for _ in range(ATTEMPTS - 1):
        try:
            return await write(current)
        except OutOfSequence:
            before, current = current, await read()
            if current.spec != before.spec:
                raise
    return await write(current)
